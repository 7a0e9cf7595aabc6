//! Walks expressions to find their subqueries and calls, and refuses those that do not depend on rows alone. Pure.

use pg_query::NodeEnum;
use pg_query::protobuf::a_const::Val;
use pg_query::protobuf::{ColumnRef, FuncCall, Node, WindowDef};

use super::scope::{Operand, Scope};
// A cycle: this file adds methods to the parent module's `Walker`.
use super::{Call, Refusal, Walker, child, last_name, names};
use crate::statements::arguments::has_relative_date;
use crate::statements::derivation::ValueType;

/// Their values change without a row change in the WAL.
const SYSTEM_COLUMNS: [&str; 5] = ["ctid", "xmin", "xmax", "cmin", "cmax"];

/// The types whose input and output read the catalog.
const OBJECT_TYPES: [&str; 9] = [
    "regclass",
    "regcollation",
    "regnamespace",
    "regoper",
    "regoperator",
    "regproc",
    "regprocedure",
    "regrole",
    "regtype",
];

/// The types whose input can read the clock, apart from ranges of them.
const DATE_TYPES: [&str; 5] = ["date", "time", "timestamp", "timestamptz", "timetz"];

impl Walker<'_> {
    pub(super) fn visit_all<'t>(
        &mut self,
        nodes: &'t [Node],
        scope: &Scope<'t>,
    ) -> Result<(), Refusal> {
        nodes
            .iter()
            .try_for_each(|node| self.visit(node.node.as_ref(), scope))
    }

    pub(super) fn visit<'t>(
        &mut self,
        node: Option<&'t NodeEnum>,
        scope: &Scope<'t>,
    ) -> Result<(), Refusal> {
        let Some(node) = node else {
            return Ok(());
        };
        self.spend(1)?;
        self.record(node, scope)?;
        let (children, list): (&[&Option<Box<Node>>], &[Node]) = match node {
            NodeEnum::SelectStmt(it) => return self.select(it, scope).map(drop),
            NodeEnum::FuncCall(it) => return self.function(it, scope),
            NodeEnum::WindowDef(it) => return self.window(it, scope),
            NodeEnum::AConst(_)
            | NodeEnum::AStar(_)
            | NodeEnum::ColumnRef(_)
            | NodeEnum::ParamRef(_)
            | NodeEnum::String(_) => (&[], &[]),
            NodeEnum::AArrayExpr(it) => (&[], &it.elements),
            NodeEnum::AExpr(it) => (&[&it.lexpr, &it.rexpr], &[]),
            NodeEnum::AIndices(it) => (&[&it.lidx, &it.uidx], &[]),
            NodeEnum::AIndirection(it) => (&[&it.arg], &it.indirection),
            NodeEnum::BoolExpr(it) => (&[], &it.args),
            NodeEnum::BooleanTest(it) => (&[&it.arg], &[]),
            NodeEnum::CaseExpr(it) => (&[&it.arg, &it.defresult], &it.args),
            NodeEnum::CaseWhen(it) => (&[&it.expr, &it.result], &[]),
            NodeEnum::CoalesceExpr(it) => (&[], &it.args),
            NodeEnum::CollateClause(it) => (&[&it.arg], &[]),
            NodeEnum::GroupingFunc(it) => (&[], &it.args),
            NodeEnum::GroupingSet(it) => (&[], &it.content),
            NodeEnum::List(it) => (&[], &it.items),
            NodeEnum::MinMaxExpr(it) => (&[], &it.args),
            NodeEnum::NamedArgExpr(it) => (&[&it.arg], &[]),
            NodeEnum::NullTest(it) => (&[&it.arg], &[]),
            NodeEnum::ResTarget(it) => (&[&it.val], &[]),
            NodeEnum::RowExpr(it) => (&[], &it.args),
            NodeEnum::SortBy(it) => (&[&it.node], &[]),
            NodeEnum::SubLink(it) => (&[&it.testexpr, &it.subselect], &[]),
            NodeEnum::TypeCast(it) => (&[&it.arg], &[]),
            NodeEnum::SqlvalueFunction(it) => {
                let name = it
                    .op()
                    .as_str_name()
                    .trim_start_matches("SVFOP_")
                    .trim_end_matches("_N");
                return Err(format!("it uses {name}; pass the value as a parameter"));
            }
            _ => {
                return Err(
                    "it has an unsupported expression, such as the XML or SQL/JSON syntax".into(),
                );
            }
        };
        children
            .iter()
            .try_for_each(|node| self.visit(child(node), scope))?;
        self.visit_all(list, scope)
    }

    /// Records or refuses what a node itself does.
    fn record(&mut self, node: &NodeEnum, scope: &Scope<'_>) -> Result<(), Refusal> {
        let operator = |name: &[Node]| Call::Operator(last_name(name).to_owned());
        let call = match node {
            NodeEnum::AConst(it) if matches!(&it.val, Some(Val::Sval(text)) if has_relative_date(&text.sval)) =>
            {
                return Err("it has a string that may be a relative date, such as 'now'; pass it as a parameter".into());
            }
            NodeEnum::ColumnRef(it) => return self.reference(it, scope),
            NodeEnum::GroupingSet(_) => {
                self.barriers += 1;
                return Ok(());
            }
            NodeEnum::AExpr(it) => {
                let left = self.operand(child(&it.lexpr), scope);
                if left.is_some_and(|left| self.type_of(left).is_integer()) {
                    self.integer_lists
                        .extend(self.parameter(child(&it.rexpr), true));
                }
                operator(&it.name)
            }
            NodeEnum::SortBy(it) => operator(&it.use_op),
            NodeEnum::SubLink(it) => operator(&it.oper_name),
            // `(value).name` can call any function.
            NodeEnum::String(it) => Call::Function(it.sval.clone(), 1),
            NodeEnum::TypeCast(it) => {
                let name = it.type_name.as_ref().map_or("", |it| last_name(&it.names));
                self.cast(child(&it.arg), name, scope)?;
                Call::Cast(name.to_owned())
            }
            _ => return Ok(()),
        };
        self.calls.insert(call);
        Ok(())
    }

    fn reference(&mut self, reference: &ColumnRef, scope: &Scope<'_>) -> Result<(), Refusal> {
        let (parts, name) = (names(&reference.fields), last_name(&reference.fields));
        if name.is_empty() || scope.resolve(&parts).is_some() {
            return Ok(());
        }
        if SYSTEM_COLUMNS.contains(&name) {
            return Err(format!("it reads the system column {name}"));
        }
        if parts.len() > 1 {
            self.calls.insert(Call::Field(name.to_owned()));
        }
        Ok(())
    }

    fn cast(
        &mut self,
        value: Option<&NodeEnum>,
        target: &str,
        scope: &Scope<'_>,
    ) -> Result<(), Refusal> {
        if OBJECT_TYPES.contains(&target) {
            return Err(format!(
                "it casts to {target}, which reads a system catalog"
            ));
        }
        let is_date_range =
            target.ends_with("range") && (target.starts_with("ts") || target.starts_with("date"));
        if (DATE_TYPES.contains(&target) || is_date_range) && self.is_stored_text(value, scope) {
            return Err(format!(
                "it casts stored text to {target}, which is not immutable"
            ));
        }
        let may_be_text_argument = match self.operand(value, scope) {
            Some(Operand::Column { .. }) => false,
            Some(parameter) => self.type_of(parameter) == ValueType::Text,
            None => !matches!(value, Some(NodeEnum::AConst(_))),
        };
        let may_hold_date = matches!(ValueType::named(target), ValueType::Date | ValueType::Other);
        self.parses_dates |= may_be_text_argument && may_hold_date;
        Ok(())
    }

    /// Whether `value` is certain to be text from a row. The result types of most functions are unknown here.
    fn is_stored_text(&self, value: Option<&NodeEnum>, scope: &Scope<'_>) -> bool {
        let is_text = |node| self.is_stored_text(node, scope);
        match value {
            Some(NodeEnum::ColumnRef(_)) => (self.operand(value, scope)).is_some_and(|it| {
                matches!(it, Operand::Column { .. }) && self.type_of(it) == ValueType::Text
            }),
            Some(NodeEnum::AExpr(it)) => {
                matches!(last_name(&it.name), "->>" | "#>>")
                    || is_text(child(&it.lexpr))
                    || is_text(child(&it.rexpr))
            }
            Some(NodeEnum::CoalesceExpr(it)) => it.args.iter().any(|it| is_text(it.node.as_ref())),
            Some(NodeEnum::TypeCast(it)) => {
                let name = it.type_name.as_ref().map_or("", |it| last_name(&it.names));
                ValueType::named(name) == ValueType::Text && is_text(child(&it.arg))
            }
            _ => false,
        }
    }

    fn function<'t>(&mut self, call: &'t FuncCall, scope: &Scope<'t>) -> Result<(), Refusal> {
        let name = last_name(&call.funcname);
        self.calls
            .insert(Call::Function(name.to_owned(), call.args.len()));
        // A type's name can be called like a function.
        if let [value] = &call.args[..]
            && (name == "date" || name.ends_with("range") || OBJECT_TYPES.contains(&name))
        {
            self.cast(value.node.as_ref(), name, scope)?;
        }
        if let Some(window) = &call.over {
            self.window(window, scope)?;
        }
        self.visit_all(&call.args, scope)?;
        self.visit_all(&call.agg_order, scope)?;
        self.visit(child(&call.agg_filter), scope)
    }

    fn window<'t>(&mut self, window: &'t WindowDef, scope: &Scope<'t>) -> Result<(), Refusal> {
        self.barriers += 1;
        self.visit_all(&window.partition_clause, scope)?;
        self.visit_all(&window.order_clause, scope)?;
        self.visit(child(&window.start_offset), scope)?;
        self.visit(child(&window.end_offset), scope)
    }
}
