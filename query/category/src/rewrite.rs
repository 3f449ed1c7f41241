//! Lists the analyzer and optimizer rules that change a plan.

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, Int64Array, RecordBatch, StringArray};
use datafusion::error::Result;
use datafusion::execution::SessionState;
use datafusion::logical_expr::LogicalPlan;

/// Returns one row (`step`, `rule`, `law`, `plan`) for each rule that changed the printed plan, in order.
///
/// # Errors
/// Fails if the analyzer or the optimizer rejects the plan.
pub fn rewrites(state: &SessionState, plan: LogicalPlan) -> Result<RecordBatch> {
    let mut previous = plan.display_indent().to_string();
    let (mut rules, mut plans) = (Vec::new(), Vec::new());
    let mut observe = |plan: &LogicalPlan, rule: &str| {
        let text = plan.display_indent().to_string();
        if text != previous {
            previous.clone_from(&text);
            rules.push(rule.to_owned());
            plans.push(text);
        }
    };
    let plan = state
        .analyzer()
        .execute_and_check(plan, state.config_options(), |plan, rule| observe(plan, rule.name()))?;
    state.optimizer().optimize(plan, state, |plan, rule| observe(plan, rule.name()))?;
    let steps: Int64Array = (1_i64..).take(rules.len()).collect();
    let laws: StringArray = rules.iter().map(|rule| law(rule)).collect();
    let columns: [(&str, ArrayRef, bool); 4] = [
        ("step", Arc::new(steps), false),
        ("rule", Arc::new(StringArray::from(rules)), false),
        ("law", Arc::new(laws), true),
        ("plan", Arc::new(StringArray::from(plans)), false),
    ];
    Ok(RecordBatch::try_from_iter_with_nullable(columns)?)
}

fn law(rule: &str) -> Option<&'static str> {
    Some(match rule {
        "push_down_filter" => {
            "σp(R ⋈ S) = σp(R) ⋈ S, if p is deterministic, reads only R, and R is not null-supplying"
        }
        "optimize_projections" => "πA(πB(R)) = π(A∘B)(R), if B is deterministic",
        "eliminate_outer_join" => "σp(R ⟕ S) = σp(R ⋈ S), if p rejects nulls from S",
        "eliminate_cross_join" => "σ(a = b)(R × S) = R ⋈(a = b) S, if a reads only R and b only S",
        "decorrelate_predicate_subquery" => {
            "σ(a IN S)(R) = R ⋉ S, a semi-join, which keeps the multiplicities of R"
        }
        "propagate_empty_relation" => "R ⋈ ∅ = ∅ for an inner join, and R ∪ ∅ = R for UNION ALL",
        "eliminate_filter" => "σtrue(R) = R, and σfalse(R) = σnull(R) = ∅",
        "push_down_limit" => "limit(π(R)) = π(limit(R)), if π is deterministic",
        "replace_distinct_aggregate" => "δ(R) = γ(R), grouped by all columns",
        _ => return None,
    })
}
