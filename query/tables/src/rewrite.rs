//! `EXPLAIN REWRITE`: selects, from the engine's verbose explanation, the rules that have changed the logical plan.

use datafusion::arrow::array::{AsArray as _, RecordBatch};
use datafusion::arrow::datatypes::SchemaRef;
use pyralog_engine::session::Sink;

use crate::category::report::Rows;
use crate::error::Result;

/// The laws that optimizer rules apply, with their conditions.
const LAWS: [(&str, &str); 11] = [
    (
        "push_down_filter",
        "σp(R ⋈ S) = σp(R) ⋈ S, if p is deterministic and reads only R, and R is not null-supplying",
    ),
    ("optimize_projections", "πA(πB(R)) = π(A∘B)(R), if B is deterministic"),
    ("eliminate_outer_join", "σp(R ⟕ S) = σp(R ⋈ S), if p rejects nulls from S"),
    ("eliminate_cross_join", "σ(a = b)(R × S) = R ⋈(a = b) S"),
    ("extract_equijoin_predicate", "R ⋈(a = b) S is the pullback of a and b"),
    ("decorrelate_predicate_subquery", "σ(a IN S)(R) = R ⋉ S, which keeps the multiplicities of R"),
    ("propagate_empty_relation", "R ⋈ ∅ = ∅, and R ∪ ∅ = R"),
    ("eliminate_filter", "σtrue(R) = R, and σfalse(R) = σnull(R) = ∅"),
    ("optimize_unions", "(R ∪ S) ∪ T = R ∪ S ∪ T"),
    ("push_down_limit", "limit(π(R)) = π(limit(R))"),
    ("replace_distinct_aggregate", "δ(R) = γ(R), grouped by all columns"),
];

/// A sink for `EXPLAIN VERBOSE` that keeps the initial plan, and the rule, law and new plan of each change.
#[derive(Default)]
pub(crate) struct Rewrites(pub(crate) Rows);

impl Sink for Rewrites {
    fn begin(&mut self, _: &SchemaRef) -> Result<()> {
        Ok(())
    }

    fn write(&mut self, batch: &RecordBatch) -> Result<()> {
        let [stages, plans] = [0, 1].map(|column| batch.column(column).as_string_view());
        for (stage, plan) in stages.iter().flatten().zip(plans.iter().flatten()) {
            let initial = (stage == "initial_logical_plan").then_some("initial");
            if let Some(rule) = stage.strip_prefix("logical_plan after ").or(initial)
                && plan != "SAME TEXT AS ABOVE"
            {
                let law = LAWS.iter().find(|it| it.0 == rule).map_or("", |it| it.1);
                self.0.push([rule, law, plan].map(str::to_owned).into());
            }
        }
        Ok(())
    }
}
