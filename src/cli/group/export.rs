//! `gcache group export`: a group's listed and learned statements, for a groups file.

use serde_json::json;

use super::init::toml_text;
use crate::cli::args::OperatorArgs;
use crate::cli::cluster_client::Cluster;
use crate::cli::failure::Failure;
use crate::cli::print::{print_json, write};

pub(super) async fn export(name: &str, operator: &OperatorArgs) -> Result<(), Failure> {
    let state = Cluster::from_args(operator).await?.state().await?;
    let group = state.cache_groups().find(|group| *group.name == *name);
    let group = group.ok_or_else(|| Failure::Failed(format!("group {name:?} does not exist")))?;
    let statements = group.statements().filter(|it| !it.texts().is_empty());
    let statements =
        statements.ok_or_else(|| Failure::Failed(format!("group {name} has no statements")))?;
    if operator.json {
        return print_json(&json!({ "group": name, "statements": statements.texts() }));
    }
    let mut text = format!("[groups.{name}.statements]\n");
    for (name, sql) in statements.texts() {
        let dependencies = group
            .derivation
            .as_ref()
            .and_then(|it| it.dependencies_of(name));
        text.extend(dependencies.map(|it| toml_text::comment(&it)));
        text += &toml_text::field(name, sql);
    }
    write(text.as_bytes(), false)
}
