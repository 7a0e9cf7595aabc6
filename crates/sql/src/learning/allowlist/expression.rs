//! The expressions, functions, operators and types that a learned statement may use. Pure.

use pg_query::NodeEnum;
use pg_query::protobuf::{AExpr, AExprKind, Node, TypeName, WindowDef};

use super::{Checker, Violation, require, unsupported};
use crate::dependencies::derive::{child, last_name, names};
use crate::matching::functions::is_learnable;
use gcache_types::sql_names::spelling;

const OPERATORS: &str = "= <> < > <= >= + - * / % ^ & | # << >> <<= >>= || ~~ !~~ ~~* !~~* ~ !~ ~* !~* ^@ -> ->> #> #>> \
    @> <@ && -|- ? ?| ?& @? @@ <-> <=> <#>";

/// Built-in types whose input and output reveal nothing but text search configurations.
const TYPES: &str = "bit bool bpchar bytea cidr date daterange float4 float8 inet int2 int4 int4range int8 int8range \
    interval json jsonb jsonpath macaddr numeric numrange regconfig text time timestamp timestamptz timetz tsquery \
    tsrange tstzrange tsvector uuid varbit varchar";

/// Whether `name` is in `list`, and is not qualified with a user's schema.
fn is_built_in(name: &[Node], list: &str) -> bool {
    matches!(names(name)[..], [name] | ["pg_catalog", name] if list.split(' ').any(|it| it == name))
}

fn is_learnable_function(name: &[Node]) -> bool {
    matches!(names(name)[..], [name] | ["pg_catalog", name] if is_learnable(name))
}

fn check_operator(name: &[Node]) -> Result<(), Violation> {
    let shown = || unsupported(&format!("the operator {}", names(name).join(".")));
    require(name.is_empty() || is_built_in(name, OPERATORS), shown)
}

fn shown(kind: &str, name: &[Node]) -> String {
    let parts: Vec<_> = names(name).into_iter().map(spelling).collect();
    unsupported(&format!("the {kind} {}", parts.join(".")))
}

impl Checker<'_> {
    pub(super) fn visit_all(&mut self, nodes: &[Node]) -> Result<(), Violation> {
        nodes.iter().try_for_each(|it| self.visit(it.node.as_ref()))
    }

    pub(super) fn visit_each<const N: usize>(
        &mut self,
        nodes: [&Option<Box<Node>>; N],
    ) -> Result<(), Violation> {
        nodes.into_iter().try_for_each(|it| self.visit(child(it)))
    }

    pub(super) fn visit(&mut self, node: Option<&NodeEnum>) -> Result<(), Violation> {
        let Some(node) = node else {
            return Ok(());
        };
        self.count(1)?;
        match node {
            NodeEnum::AConst(_) | NodeEnum::ParamRef(_) => Ok(()),
            NodeEnum::AArrayExpr(it) => self.visit_all(&it.elements),
            NodeEnum::AExpr(it) => self.operation(it),
            NodeEnum::AIndices(it) => self.visit_each([&it.lidx, &it.uidx]),
            // A field's name is refused as an unknown node, because it can also call a function.
            NodeEnum::AIndirection(it) => self
                .visit_each([&it.arg])
                .and(self.visit_all(&it.indirection)),
            NodeEnum::BoolExpr(it) => self.visit_all(&it.args),
            NodeEnum::BooleanTest(it) => self.visit_each([&it.arg]),
            NodeEnum::CaseExpr(it) => self
                .visit_each([&it.arg, &it.defresult])
                .and(self.visit_all(&it.args)),
            NodeEnum::CaseWhen(it) => self.visit_each([&it.expr, &it.result]),
            NodeEnum::CoalesceExpr(it) => self.visit_all(&it.args),
            NodeEnum::CollateClause(it) => self.visit_each([&it.arg]),
            NodeEnum::ColumnRef(it) => self.reference(&names(&it.fields)),
            NodeEnum::FuncCall(it) => {
                require(is_learnable_function(&it.funcname), || {
                    shown("function", &it.funcname) + ", and only if it is immutable"
                })?;
                self.visit_all(&it.args)?;
                self.visit_all(&it.agg_order)?;
                self.visit_each([&it.agg_filter])?;
                it.over.iter().try_for_each(|it| self.window(it))
            }
            NodeEnum::GroupingFunc(it) => self.visit_all(&it.args),
            NodeEnum::GroupingSet(it) => self.visit_all(&it.content),
            NodeEnum::List(it) => self.visit_all(&it.items),
            NodeEnum::MinMaxExpr(it) => self.visit_all(&it.args),
            NodeEnum::NullTest(it) => self.visit_each([&it.arg]),
            NodeEnum::RowExpr(it) => self.visit_all(&it.args),
            NodeEnum::SortBy(it) => check_operator(&it.use_op).and(self.visit_each([&it.node])),
            NodeEnum::SubLink(it) => {
                check_operator(&it.oper_name)?;
                self.visit_each([&it.testexpr])?;
                self.subquery(&it.subselect).map(drop)
            }
            NodeEnum::TypeCast(it) => {
                self.check_type(
                    it.type_name
                        .as_ref()
                        .ok_or("it has a cast without a type")?,
                )?;
                self.visit_each([&it.arg])
            }
            NodeEnum::WindowDef(it) => self.window(it),
            NodeEnum::SqlvalueFunction(_) => {
                Err("it uses CURRENT_DATE or the like; pass the value as a parameter".into())
            }
            _ => Err(unsupported("an expression such as a field of a row, XML or SQL/JSON").into()),
        }
    }

    /// PostgreSQL expands `BETWEEN` and `IN` to several comparisons.
    fn operation(&mut self, operation: &AExpr) -> Result<(), Violation> {
        let (left, right) = match (operation.kind(), child(&operation.rexpr)) {
            (AExprKind::AexprBetween | AExprKind::AexprNotBetween, _) => (2, 1),
            (AExprKind::AexprBetweenSym | AExprKind::AexprNotBetweenSym, _) => (4, 2),
            (_, Some(NodeEnum::List(list))) => {
                check_operator(&operation.name).and(Ok((list.items.len(), 1)))?
            }
            _ => check_operator(&operation.name).and(Ok((1, 1)))?,
        };
        let outer = self.copies;
        for (operand, factor) in [(&operation.lexpr, left), (&operation.rexpr, right)] {
            self.copies = outer.saturating_mul(factor);
            self.visit_each([operand])?;
        }
        self.copies = outer;
        Ok(())
    }

    fn window(&mut self, window: &WindowDef) -> Result<(), Violation> {
        self.visit_all(&window.partition_clause)?;
        self.visit_all(&window.order_clause)?;
        self.visit_each([&window.start_offset, &window.end_offset])
    }

    fn check_type(&self, name: &TypeName) -> Result<(), Violation> {
        let is_known =
            is_built_in(&name.names, TYPES) || self.schema.enums.contains(last_name(&name.names));
        let has_constants =
            (name.typmods.iter()).all(|it| matches!(it.node, Some(NodeEnum::AConst(_))));
        require(is_known && has_constants, || shown("type", &name.names))
    }
}
