//! Finds the types, functions, operators, casts and role memberships that determine a group's values.

use std::collections::BTreeSet;

use postgres_types::Type;
use serde_json::{Value, json};
use tokio_postgres::Row;

use super::rules::Definition;
use super::usage::Usage;
use crate::analysis::validate::sql_text::{Name, References};
use crate::error::PgError;
use crate::pool::one_shot::Parameter;
use crate::schema::fingerprint::Watched;
use crate::schema::relations::{Generated, Relation};
use crate::schema::session::{OnLock, PIPELINE_DEPTH, Session};
use gcache_types::sql_lexer::{Kind, Token, tokenize};
use gcache_types::sql_names::spelling;

/// The maximum depth of function calls that is examined.
pub(crate) const MAX_CALL_DEPTH: usize = 16;

/// The keywords and symbols that stand for other operators.
const IMPLIED_OPERATORS: [(&[&str], &[&str]); 6] = [
    (
        &["case", "distinct", "in", "natural", "nullif", "using"],
        &["="],
    ),
    (&["!=", "in"], &["<>"]),
    (&["between"], &["<", "<=", ">", ">="]),
    (&["like"], &["~~", "!~~"]),
    (&["ilike"], &["~~*", "!~~*"]),
    (&["similar"], &["~", "!~"]),
];

/// A name's kind in `dependencies.sql`, its schema, the name, and the number of arguments if it must fit. The schema is
/// empty for the search path, and `None` for every schema.
type Mention = (&'static str, Option<String>, String, Option<usize>);

/// A function in SQL or a procedural language that a group can call.
pub(crate) struct Function {
    pub(crate) name: String,
    pub(crate) is_immutable: bool,
    /// Whether `references` is incomplete, because of its language or of dynamic SQL.
    pub(crate) is_opaque: bool,
    pub(crate) references: References,
}

/// The search for the objects that one group uses. [`complete`] runs it.
pub(crate) struct Search {
    pub(crate) watched: BTreeSet<Watched>,
    /// Includes what the objects can read.
    pub(crate) usage: Usage,
    /// One for each dependency that cannot be watched.
    pub(crate) warnings: BTreeSet<String>,
    /// Whether a lock has left the search incomplete.
    pub(crate) is_skipped: bool,
    pub(crate) called: Vec<Function>,
    /// The schemas that `called` add to the search path. A function's callees inherit its path.
    pub(crate) schemas: BTreeSet<String>,
    /// Whether it has objects that have not been examined.
    pub(crate) is_pending: bool,
    /// Whether the group has a `follow` list, against which [`function_reads`](super::function_reads) checks `called`.
    has_list: bool,
    relations: Vec<u32>,
    mentioned: BTreeSet<Mention>,
    functions: Vec<u32>,
}

impl Search {
    /// Starts from the group's SQL, the `watched` relations and `functions`.
    pub(crate) fn new(
        definition: &Definition<'_>,
        usage: Usage,
        watched: BTreeSet<Watched>,
        functions: Vec<u32>,
    ) -> Self {
        let relations = watched.iter().filter_map(|object| match object {
            Watched::Relation(oid) if !is_implied(definition, *oid) => Some(*oid),
            _ => None,
        });
        let (queries, has_list) = (definition.queries(), definition.derivation.is_none());
        let mentioned = queries.iter().flat_map(|it| mentions(it, false, has_list));
        Self {
            relations: relations.collect(),
            watched,
            usage,
            warnings: BTreeSet::new(),
            is_skipped: false,
            called: Vec::new(),
            schemas: BTreeSet::new(),
            is_pending: true,
            has_list,
            mentioned: mentioned.collect(),
            functions,
        }
    }

    /// Adds views that the group's functions read. Returns whether any is new.
    pub(super) fn add_views(&mut self, views: BTreeSet<u32>) -> bool {
        let count = self.relations.len();
        for oid in views {
            if self.watched.insert(Watched::Relation(oid)) {
                self.relations.push(oid);
                self.is_pending = true;
            }
        }
        self.relations.len() > count
    }

    fn input(&self, place: usize) -> Value {
        let (kinds, schemas, names, arities): (Vec<_>, Vec<_>, Vec<_>, Vec<_>) =
            self.mentioned.iter().cloned().collect();
        json!({
            "place": place,
            "relations": self.relations,
            "kinds": kinds,
            "schemas": schemas,
            "names": names,
            "arities": arities,
            "path": self.schemas,
            "functions": self.functions,
        })
    }

    fn add(&mut self, row: &Row) {
        let kind: &str = row.get(0);
        let object = match kind {
            "enum" => Watched::Enum(row.get(1)),
            "function" | "definition" => Watched::Function(row.get(1)),
            "role" => Watched::Role(row.get(1)),
            _ => Watched::Relation(row.get(1)),
        };
        match object {
            Watched::Function(_) if kind == "function" => self.usage = Usage::Unknown,
            Watched::Relation(_) if self.usage != Usage::Unknown => self.usage = Usage::Rows,
            _ => {}
        }
        if self.watched.insert(object)
            && let Some(name) = row.get::<_, Option<&str>>(2)
        {
            let body: Option<&str> = row.get(4);
            let function = Function {
                name: name.to_owned(),
                is_immutable: row.get(3),
                is_opaque: body.is_none_or(has_dynamic_sql),
                references: References::parse(body.unwrap_or_default()),
            };
            if function.is_immutable || !self.has_list {
                self.warnings.extend(function_warning(&function));
            }
            self.called.push(function);
            self.schemas.extend(row.get::<_, Vec<String>>(5));
            self.mentioned
                .extend(mentions(body.unwrap_or_default(), true, self.has_list));
            self.functions.push(row.get(1));
            self.is_pending = true;
        }
    }
}

/// Whether a statement reads this partition only through its parent, whose search finds the same objects. With one
/// search for each statement, thousands of partitions would exceed the timeout.
fn is_implied(definition: &Definition<'_>, oid: u32) -> bool {
    let relations = definition.relations;
    let mut named = (0..definition.entries.len()).filter_map(|it| relations.named(it));
    let is_plain = |it: &Relation| {
        let mut columns = it.columns.iter();
        !it.ancestors.is_empty() && columns.all(|it| it.generated != Generated::Virtual)
    };
    definition.derivation.is_some()
        && relations.get(oid).is_some_and(is_plain)
        && named.all(|it| it.oid != oid)
}

/// Runs the searches together, one level of function calls at a time.
pub(crate) async fn complete(
    session: Session<'_>,
    mut searches: Vec<&mut Search>,
    on_lock: OnLock,
) -> Result<(), PgError> {
    for _ in 0..=MAX_CALL_DEPTH {
        let mut windows: Vec<_> = searches.chunks_mut(PIPELINE_DEPTH).collect();
        while let Some(window) = windows.pop() {
            let inputs: Value = (0..window.len())
                .map(|place| window[place].input(place))
                .collect();
            let parameters: [Parameter<'_>; 1] = [(&inputs.to_string(), Type::TEXT)];
            let rows =
                session.rows_unless_locked(include_str!("dependencies.sql"), &parameters, on_lock);
            for search in window.iter_mut() {
                search.is_pending = false;
            }
            match rows.await? {
                Some(rows) => {
                    for row in &rows {
                        window[row.get::<_, i64>(6) as usize].add(row);
                    }
                }
                // Printing the body of an SQL function locks its tables. Bisect to find the searches that need it.
                None if window.len() > 1 => {
                    windows.extend(window.chunks_mut(window.len().div_ceil(2)))
                }
                None => window[0].is_skipped = true,
            }
        }
        searches.retain(|search| search.is_pending);
    }
    for search in searches {
        search.warnings.insert(format!(
            "the group's functions are nested more than {MAX_CALL_DEPTH} deep; after changing a deeper one, run `gcache \
             group reset`"
        ));
    }
    Ok(())
}

/// The names in a query or a function body that may denote functions, operators or types. With `is_exact`, a call
/// matches only functions on the search path that take its number of arguments, because a surplus match can refuse the
/// group.
fn mentions(sql: &str, is_body: bool, is_exact: bool) -> Vec<Mention> {
    let (tokens, mut found) = (tokenize(sql), Vec::new());
    for Name { schema, name } in References::parse(sql).functions {
        if is_exact {
            let call = |count| ("function", Some(schema.clone()), name.clone(), Some(count));
            found.extend(argument_counts(&tokens, &name).into_iter().map(call));
        } else {
            // A function can set its own search path.
            let schema = Some(schema).filter(|it| !(is_body && it.is_empty()));
            found.push(("function", schema, name, None));
        }
    }
    let mut add = |kind, name: &str| found.push((kind, None, name.to_owned(), None));
    for (index, token) in tokens.iter().enumerate() {
        for (_, operators) in IMPLIED_OPERATORS.iter().filter(|(it, _)| token.is_any(it)) {
            operators.iter().for_each(|it| add("operator", it));
        }
        if token.kind == Kind::Symbol {
            // `=-` is two operators, but `@-` is one.
            let (first, signs) = token
                .text
                .split_at(token.text.trim_end_matches(['+', '-']).len());
            let operators = signs.matches(['+', '-']).chain([first, token.text]);
            operators.for_each(|it| add("operator", it));
        } else if let Some(name) = token.identifier() {
            let (before, next) = (&tokens[..index], tokens.get(index + 1));
            let is_call = is_exact && next.is_some_and(|it| it.is("("));
            if before.last().is_some_and(|it| it.is(".")) && !is_call {
                add("field", &name);
            }
            if is_type_position(before, next) {
                add("cast", &name);
            } else if is_body || next.is_some_and(|it| it.kind == Kind::Literal) {
                add("type", &name);
            }
        }
    }
    found
}

/// The numbers of arguments in the calls of `name`.
fn argument_counts(tokens: &[Token<'_>], name: &str) -> BTreeSet<usize> {
    let mut counts = BTreeSet::new();
    for (index, pair) in tokens.windows(2).enumerate() {
        if !pair[1].is("(") || pair[0].identifier().is_none_or(|it| it != name) {
            continue;
        }
        let (mut depth, mut count) = (0, 0);
        for token in &tokens[index + 2..] {
            depth += i32::from(token.is_any(&["(", "["])) - i32::from(token.is_any(&[")", "]"]));
            if depth < 0 {
                break;
            }
            count = count.max(1) + usize::from(depth == 0 && token.is(","));
        }
        counts.insert(count);
    }
    counts
}

/// Whether a name between these tokens may be the type of a cast or of a column definition.
fn is_type_position(mut before: &[Token<'_>], next: Option<&Token<'_>>) -> bool {
    while let [rest @ .., _, dot] = before
        && dot.is(".")
    {
        before = rest;
    }
    let [.., first, last] = before else {
        return false;
    };
    let is_column = first.is_any(&["(", ","])
        && last.identifier().is_some()
        && !last.is_any(&["select", "distinct", "not", "table"])
        && next.is_some_and(|it| it.is_any(&[")", "[", ","]));
    // Outside `CAST(…)`, `AS` precedes an alias.
    let mut depth = 0;
    let mut outside = before.iter().rev().skip_while(|it| {
        depth += i32::from(it.is(")")) - i32::from(it.is("("));
        depth >= 0
    });
    last.is("::") || last.is("as") && outside.nth(1).is_some_and(|it| it.is("cast")) || is_column
}

/// A change of the search path counts, because it hides which objects the names denote.
fn has_dynamic_sql(body: &str) -> bool {
    tokenize(body).windows(2).any(|pair| {
        let is_block = pair[1].kind == Kind::Literal || pair[1].is("language");
        let sets_path = pair[1].is_any(&["search_path", "'search_path'"])
            || pair[0].is_any(&["set", "local", "session"]) && pair[1].is("schema");
        pair[0].is("execute") || pair[0].is("do") && is_block || sets_path
    })
}

fn function_warning(function: &Function) -> Option<String> {
    let name = spelling(&function.name);
    if function.is_immutable {
        function.is_opaque.then(|| {
            format!(
                "the group calls the function {name}, and functions that it calls are not detected; after changing \
                 one, run `gcache group reset`"
            )
        })
    } else {
        Some(format!(
            "the group calls the function {name}, and tables that it reads are not detected; declare its \
             callers IMMUTABLE only if they read no table"
        ))
    }
}
