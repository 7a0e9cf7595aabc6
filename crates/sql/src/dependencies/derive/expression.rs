//! Walks expressions to find their subqueries and calls, and refuses those that do not depend on rows alone. Pure.

use pg_query::NodeEnum;
use pg_query::protobuf::a_const::Val;
use pg_query::protobuf::{
    AExpr, AExprKind, AIndirection, CaseExpr, ColumnRef, FuncCall, Node, SubLink, SubLinkType,
    TypeCast, WindowDef,
};

use super::calls::{DATED_OFFSET, check_column};
use super::scope::{Operand, Scope};
use super::types::{
    ANY, BOOLEAN, COMPOSITE, Categories, DATE, NUMBER, ROW, STRING, UNTYPED, VERBATIM, common,
    or_any, union,
};
use super::{Refusal, Walker, child, last_name, names};
use crate::model::arguments::has_relative_date;
use crate::model::derivation::ValueType;

impl Walker<'_> {
    pub(super) fn visit_all<'t>(
        &mut self,
        nodes: &'t [Node],
        scope: &Scope<'t>,
    ) -> Result<Vec<Categories>, Refusal> {
        nodes
            .iter()
            .map(|node| self.visit(node.node.as_ref(), scope))
            .collect()
    }

    /// Visits an expression that PostgreSQL converts to the category `target`.
    pub(super) fn visit_as<'t>(
        &mut self,
        target: Categories,
        node: Option<&'t NodeEnum>,
        scope: &Scope<'t>,
    ) -> Result<Categories, Refusal> {
        let value = self.visit(node, scope)?;
        self.assign(value, target).and(Ok(target))
    }

    pub(super) fn visit<'t>(
        &mut self,
        node: Option<&'t NodeEnum>,
        scope: &Scope<'t>,
    ) -> Result<Categories, Refusal> {
        let Some(node) = node else {
            return Ok(UNTYPED);
        };
        self.spend(1)?;
        match node {
            NodeEnum::AConst(it) => match &it.val {
                Some(Val::Sval(text)) if has_relative_date(&text.sval) => {
                    Err("it has a string that may be a relative date, such as 'now'; pass it as a parameter".into())
                }
                Some(Val::Ival(_) | Val::Fval(_)) => Ok(NUMBER | VERBATIM),
                _ => Ok(UNTYPED),
            },
            NodeEnum::ParamRef(_) => {
                self.note_inferred_type();
                Ok(self.argument(node))
            }
            NodeEnum::AArrayExpr(it) => {
                // A cast of the array applies to each element, so they need no common type.
                let mut elements = self.visit_all(&it.elements, scope)?;
                elements.retain(|it| *it != UNTYPED);
                Ok(if elements.is_empty() { UNTYPED } else { union(elements) })
            }
            NodeEnum::AExpr(it) => self.operation(it, scope),
            NodeEnum::AIndirection(it) => self.indirection(it, scope),
            NodeEnum::BoolExpr(it) => (it.args.iter()).try_fold(BOOLEAN, |_, it| self.visit_as(BOOLEAN, it.node.as_ref(), scope)),
            NodeEnum::BooleanTest(it) => self.visit_as(BOOLEAN, child(&it.arg), scope),
            NodeEnum::CaseExpr(it) => self.case(it, scope),
            NodeEnum::CoalesceExpr(it) => Ok(common(&self.visit_all(&it.args, scope)?)),
            NodeEnum::CollateClause(it) => self.visit(child(&it.arg), scope),
            NodeEnum::ColumnRef(it) => self.reference(it, scope),
            NodeEnum::FuncCall(it) => self.function(it, scope),
            NodeEnum::GroupingFunc(it) => self.visit_all(&it.args, scope).and(Ok(NUMBER)),
            NodeEnum::GroupingSet(it) => {
                self.barriers += 1;
                self.visit_all(&it.content, scope).and(Ok(ANY))
            }
            NodeEnum::List(it) => self.visit_all(&it.items, scope).map(union),
            NodeEnum::MinMaxExpr(it) => Ok(common(&self.visit_all(&it.args, scope)?)),
            // Its position among the parameters is unknown.
            NodeEnum::NamedArgExpr(it) => self.visit(child(&it.arg), scope).and(Ok(ANY)),
            NodeEnum::NullTest(it) => self.visit(child(&it.arg), scope).and(Ok(BOOLEAN)),
            NodeEnum::ResTarget(it) => self.visit(child(&it.val), scope),
            // Comparisons and casts apply to each field.
            NodeEnum::RowExpr(it) => Ok(ROW | union(self.visit_all(&it.args, scope)?)),
            NodeEnum::SortBy(it) => {
                let value = self.visit(child(&it.node), scope)?;
                // The operand can also be an output column.
                self.operator(last_name(&it.use_op), &[ANY, ANY]).and(Ok(value))
            }
            NodeEnum::SubLink(it) => self.sublink(it, scope),
            NodeEnum::TypeCast(it) => self.cast(it, scope),
            NodeEnum::WindowDef(it) => self.window(it, scope),
            NodeEnum::SqlvalueFunction(it) => {
                let name = it.op().as_str_name().trim_start_matches("SVFOP_");
                let name = name.trim_end_matches("_N");
                Err(format!("it uses {name}; pass the value as a parameter"))
            }
            _ => Err("it has an unsupported expression, such as the XML or SQL/JSON syntax".into()),
        }
    }

    /// Records a parameter or a computed column, which can have the type of any earlier expression.
    fn note_inferred_type(&mut self) {
        self.time_uses += usize::from(self.time_uses > 0);
    }

    fn argument(&self, parameter: &NodeEnum) -> Categories {
        let [scalar, array] = [false, true].map(|it| self.parameter(Some(parameter), it));
        match scalar.or(array).map(|it| self.parameters[it].element) {
            Some(ValueType::Text) => STRING | VERBATIM,
            Some(ValueType::Date) => DATE | VERBATIM,
            Some(it) if it.is_integer() || it == ValueType::Numeric => NUMBER | VERBATIM,
            _ => UNTYPED,
        }
    }

    /// Records an array parameter that has the type of the other operand, whether or not it narrows a dependency.
    fn record_list(&mut self, it: &AExpr, scope: &Scope<'_>) {
        let (Some(left), Some(list)) = (
            self.operand(child(&it.lexpr), scope),
            self.parameter(child(&it.rexpr), true),
        ) else {
            return;
        };
        let mut compared = self.type_of(left);
        if let Operand::Column {
            occurrence, column, ..
        } = left
        {
            let relation = &self.relations[self.occurrences[occurrence]];
            let masked = relation.masked_types.get(&relation.columns[column].0);
            compared = masked.copied().unwrap_or(compared);
        }
        if compared.is_integer() {
            self.integer_lists.insert(list);
        } else if [compared, self.parameters[list].element] == [ValueType::Text; 2]
            && names(&it.name) == ["="]
        {
            self.text_lists.insert(list);
        }
    }

    fn operation<'t>(&mut self, it: &'t AExpr, scope: &Scope<'t>) -> Result<Categories, Refusal> {
        self.record_list(it, scope);
        let left = self.visit(child(&it.lexpr), scope)?;
        let operands = [left, self.visit(child(&it.rexpr), scope)?];
        let operators: &[&str] = match it.kind() {
            AExprKind::AexprBetween | AExprKind::AexprBetweenSym => &[">=", "<="],
            AExprKind::AexprNotBetween | AExprKind::AexprNotBetweenSym => &["<", ">"],
            _ => &[last_name(&it.name)],
        };
        let mut result = ANY;
        for name in operators {
            result = self.operator(name, &operands[usize::from(it.lexpr.is_none())..])?;
        }
        Ok(if it.kind() == AExprKind::AexprNullif {
            left
        } else {
            result
        })
    }

    fn case<'t>(&mut self, case: &'t CaseExpr, scope: &Scope<'t>) -> Result<Categories, Refusal> {
        let value = self.visit(child(&case.arg), scope)?;
        let mut results = vec![self.visit(child(&case.defresult), scope)?];
        for arm in &case.args {
            if let Some(NodeEnum::CaseWhen(arm)) = &arm.node {
                let test = self.visit(child(&arm.expr), scope)?;
                if case.arg.is_some() {
                    self.operator("=", &[value, test])?;
                } else {
                    self.assign(test, BOOLEAN)?;
                }
                results.push(self.visit(child(&arm.result), scope)?);
            }
        }
        Ok(common(&results))
    }

    fn sublink<'t>(&mut self, link: &'t SubLink, scope: &Scope<'t>) -> Result<Categories, Refusal> {
        let value = self.visit(child(&link.testexpr), scope)?;
        let output = self.subquery(&link.subselect, scope)?.any_column();
        match (link.sub_link_type(), last_name(&link.oper_name)) {
            (SubLinkType::ExprSublink | SubLinkType::ArraySublink, _) => Ok(output),
            (SubLinkType::ExistsSublink, _) => Ok(BOOLEAN),
            (_, "") => self.operator("=", &[value, output]),
            (_, name) => self.operator(name, &[value, output]),
        }
    }

    fn indirection<'t>(
        &mut self,
        it: &'t AIndirection,
        scope: &Scope<'t>,
    ) -> Result<Categories, Refusal> {
        let mut value = self.visit(child(&it.arg), scope)?;
        for step in &it.indirection {
            value = or_any(match &step.node {
                Some(NodeEnum::String(name)) => {
                    self.attribute(&name.sval, value)? | self.field(&name.sval, value)
                }
                Some(NodeEnum::AIndices(it)) => {
                    self.visit_as(NUMBER, child(&it.lidx), scope)?;
                    self.visit_as(NUMBER, child(&it.uidx), scope)?;
                    // Types such as hstore have subscripts without being arrays.
                    let is_array = value & ANY & !(COMPOSITE | DATE | NUMBER) == 0;
                    if is_array { value } else { ANY }
                }
                _ => ANY,
            });
        }
        Ok(value)
    }

    fn reference(
        &mut self,
        reference: &ColumnRef,
        scope: &Scope<'_>,
    ) -> Result<Categories, Refusal> {
        let (parts, name) = (names(&reference.fields), last_name(&reference.fields));
        self.note_reference(&parts, scope);
        (self.joins.mentions).push(parts.iter().map(|it| (*it).to_owned()).collect());
        let found = scope.lookup(&parts);
        found
            .types
            .iter()
            .try_for_each(|oid| self.use_value(*oid))?;
        if found.types.is_empty() || scope.column(&parts).is_none() {
            self.note_inferred_type();
        }
        let mut result = found.categories;
        if !found.is_column {
            check_column(name)?;
        }
        if found.receiver != 0 {
            result |= self.attribute(name, found.receiver)?;
        }
        Ok(or_any(result))
    }

    fn cast<'t>(&mut self, cast: &'t TypeCast, scope: &Scope<'t>) -> Result<Categories, Refusal> {
        let target = cast
            .type_name
            .as_ref()
            .ok_or("it has a cast without a type")?;
        let value = self.visit(child(&cast.arg), scope)?;
        self.note_date_argument(child(&cast.arg), last_name(&target.names), scope);
        let result = self.convert_to(value, &names(&target.names))?;
        let keeps_text = ValueType::named(last_name(&target.names)) == ValueType::Text
            && target.typmods.is_empty();
        Ok(result | if keeps_text { value & VERBATIM } else { 0 })
    }

    fn note_date_argument(&mut self, value: Option<&NodeEnum>, target: &str, scope: &Scope<'_>) {
        let may_be_text_argument = match self.operand(value, scope) {
            Some(Operand::Column { .. }) => false,
            Some(parameter) => self.type_of(parameter) == ValueType::Text,
            None => !matches!(value, Some(NodeEnum::AConst(_))),
        };
        let may_hold_date = matches!(ValueType::named(target), ValueType::Date | ValueType::Other);
        self.parses_dates |= may_be_text_argument && may_hold_date;
    }

    fn function<'t>(
        &mut self,
        call: &'t FuncCall,
        scope: &Scope<'t>,
    ) -> Result<Categories, Refusal> {
        let name = last_name(&call.funcname);
        if let [value] = &call.args[..]
            && (name == "date" || name.ends_with("range"))
        {
            self.note_date_argument(value.node.as_ref(), name, scope);
        }
        if let Some(window) = &call.over {
            self.window(window, scope)?;
        }
        let (leading, last) = call.args.split_at(call.args.len().saturating_sub(1));
        let mut arguments = self.visit_all(leading, scope)?;
        let time_uses = self.time_uses;
        arguments.extend(self.visit_all(last, scope)?);
        if name == "timezone" && self.time_uses > time_uses {
            return Err(format!(
                "it may apply AT TIME ZONE to a time, which gives a {DATED_OFFSET}"
            ));
        }
        let order = self.visit_all(&call.agg_order, scope)?;
        arguments.extend(order.iter().filter(|_| call.agg_within_group));
        self.visit_as(BOOLEAN, child(&call.agg_filter), scope)?;
        self.call(name, &arguments)
    }

    fn window<'t>(
        &mut self,
        window: &'t WindowDef,
        scope: &Scope<'t>,
    ) -> Result<Categories, Refusal> {
        self.barriers += 1;
        self.visit_all(&window.partition_clause, scope)?;
        self.visit_all(&window.order_clause, scope)?;
        self.visit_as(NUMBER, child(&window.start_offset), scope)?;
        self.visit_as(NUMBER, child(&window.end_offset), scope)
    }
}
