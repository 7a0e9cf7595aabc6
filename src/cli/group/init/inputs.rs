//! Finds, for each statement of a file, the most general one that it matches.

use std::collections::{BTreeMap, BTreeSet};

use gcache_core::topology::model::rules::is_group_name;
use gcache_postgres::PgError;
use gcache_postgres::catalog::Catalog;
use gcache_runtime::config::statement_text;
use gcache_sql::learning::first_table;
use gcache_sql::matching::shape::{Generality, generalize};
use gcache_sql::usage::masking::mask_numbers;
use gcache_sql::{Derivation, MAX_STATEMENTS, Statements, TextRead, parameter_count};
use gcache_types::sql_lexer::{Kind, Token, tokenize};
use gcache_types::sql_names::words;

/// The limit of distinct statements that are checked against the database.
const MAX_CANDIDATES: usize = 4 * MAX_STATEMENTS;

/// The length limit of a name that is taken from a file or a table. A statement's name is part of each of its keys.
const MAX_NAME_BYTES: usize = 40;

const NO_SHAPE: &str = "it is too long, or has an unterminated or unsupported quote";
const NO_MATCH: &str = "it does not match the statement that was listed for it; number its parameters without gaps, and pass its values as parameters";
const FIXED_LENGTH: &str = "its IN lists match only at this length, because of their column's type; list each length that the application sends";
const FIXED_NUMBERS: &str =
    "it keeps its numbers, and matches only with the same ones; check them for private data";

/// The statements that stand for those of a file.
pub(super) struct Selection {
    /// The name, first line and text of each distinct statement. It may be refused.
    pub(super) listed: Vec<(String, usize, String)>,
    /// Covers `listed`.
    pub(super) derivation: Derivation,
    /// Line numbers, by reason.
    pub(super) skipped: BTreeMap<String, Vec<usize>>,
    pub(super) warnings: BTreeMap<String, Vec<usize>>,
}

/// A statement of the file.
struct Input<'a> {
    line: usize,
    sql: &'a str,
    table: String,
}

impl Input<'_> {
    /// The name and text of its generalization. The name stays the same when statements are added or reordered.
    fn generalized(&self, generality: Generality) -> Result<(String, String), &'static str> {
        let sql = generalize(self.sql, generality).ok_or(NO_SHAPE)?;
        statement_text(&sql)?;
        let spelled: Vec<String> = tokenize(&sql).iter().map(normalized).collect();
        let hash = xxhash_rust::xxh3::xxh3_64(spelled.join(" ").as_bytes());
        Ok((
            format!("{}_{:08x}", name_from(&self.table), hash as u32),
            sql,
        ))
    }

    fn matches(&self, (name, sql): &(String, String), derivation: &Derivation) -> bool {
        let arguments = vec![Some("1"); parameter_count(self.sql)];
        let read = TextRead {
            sql: self.sql,
            arguments: &arguments,
            zone: None,
            interval_style: None,
        };
        let statements = Statements::new([(name.clone(), sql.clone())].into());
        statements.key_of(derivation, read).is_some()
    }
}

fn split(text: &str) -> Vec<Input<'_>> {
    let (mut inputs, mut seen) = (Vec::new(), BTreeSet::new());
    let (mut line, mut counted) = (1, 0);
    for tokens in tokenize(text).split(|token| token.is(";")) {
        if let (Some(first), Some(last)) = (tokens.first(), tokens.last()) {
            line += text[counted..first.start].matches('\n').count();
            counted = first.start;
            let sql = &text[first.start..last.end()];
            if seen.insert(sql) {
                inputs.push(Input {
                    line,
                    sql,
                    table: first_table(tokens),
                });
            }
        }
    }
    inputs
}

/// Generalizes each statement of `text`, and less so if it would then be refused or not match.
pub(super) async fn select(text: &str, catalog: &Catalog) -> Result<Selection, PgError> {
    let mut selection = Selection {
        listed: Vec::new(),
        derivation: Derivation::new(Vec::new(), BTreeMap::new(), Vec::new()),
        skipped: BTreeMap::new(),
        warnings: BTreeMap::new(),
    };
    let mut pending = split(text);
    for (generality, warning) in [
        (Generality::Widest, None),
        (Generality::ExactTypes, None),
        (Generality::Exact, Some(FIXED_LENGTH)),
        (Generality::WithNumbers, Some(FIXED_NUMBERS)),
    ] {
        selection.derive(&pending, generality, catalog).await?;
        pending.retain(|input| {
            let candidate = input.generalized(generality).ok();
            let Some(candidate) = candidate.filter(|it| input.matches(it, &selection.derivation))
            else {
                return true;
            };
            if let Some(warning) = warning {
                note(&mut selection.warnings, warning, input.line);
            }
            if warning != Some(FIXED_NUMBERS) && mask_numbers(input.sql).is_some() {
                note(&mut selection.warnings, FIXED_NUMBERS, input.line);
            }
            selection.list(input, candidate);
            false
        });
    }
    for input in pending {
        match input.generalized(Generality::Widest) {
            Err(reason) => note(&mut selection.skipped, reason, input.line),
            Ok(candidate) => match selection.derivation.statements.get(&candidate.0) {
                None => note(
                    &mut selection.skipped,
                    "the file has too many distinct statements",
                    input.line,
                ),
                Some(derived) => {
                    if derived.is_ok() {
                        note(&mut selection.warnings, NO_MATCH, input.line);
                    }
                    selection.list(&input, candidate);
                }
            },
        }
    }
    selection.listed.sort_by_key(|(_, line, _)| *line);
    Ok(selection)
}

pub(super) fn note(by_reason: &mut BTreeMap<String, Vec<usize>>, reason: &str, line: usize) {
    by_reason.entry(reason.to_owned()).or_default().push(line);
}

impl Selection {
    /// Analyzes the generalizations that are new.
    async fn derive(
        &mut self,
        inputs: &[Input<'_>],
        generality: Generality,
        catalog: &Catalog,
    ) -> Result<(), PgError> {
        let (mut texts, known) = (BTreeMap::new(), &self.derivation.statements);
        for (name, sql) in inputs
            .iter()
            .filter_map(|it| it.generalized(generality).ok())
        {
            if !known.contains_key(&name) && known.len() + texts.len() < MAX_CANDIDATES {
                texts.entry(name).or_insert(sql);
            }
        }
        if !texts.is_empty() {
            self.derivation
                .extend(&*catalog.derive(&Statements::new(texts)).await?);
        }
        Ok(())
    }

    fn list(&mut self, input: &Input<'_>, (name, sql): (String, String)) {
        if self.listed.iter().all(|(known, ..)| *known != name) {
            self.listed.push((name, input.line, sql));
        }
    }
}

fn normalized(token: &Token<'_>) -> String {
    if token.kind == Kind::Word {
        token.text.to_ascii_lowercase()
    } else {
        token.text.to_owned()
    }
}

/// A valid name of a group or statement that resembles `text`.
pub(super) fn name_from(text: &str) -> String {
    let mut name = if is_group_name(text) {
        text.to_owned()
    } else {
        words(text).join("_")
    };
    if !name.starts_with(|first: char| first.is_ascii_lowercase()) {
        name.insert_str(0, "sql");
    }
    name.truncate(MAX_NAME_BYTES);
    name
}
