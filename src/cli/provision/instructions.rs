//! The steps that remain after `gcache setup`.

use serde_json::json;

use super::Context;
use crate::cli::group::init::shell_word;

/// `roles` are those that the application uses. `has_new_url` is whether a running gcache has another.
pub(super) fn text(context: &Context<'_>, roles: &[String], has_new_url: bool) -> String {
    let (files, group, roles) = (&context.files, &context.args.group, json!(roles));
    let [config, groups, token] = [&files.config_path, &files.groups_path, &files.token_path]
        .map(|it| shell_word(&it.display().to_string()));
    let running = if has_new_url {
        "restart it, because its URL has changed".to_owned()
    } else {
        format!("send it SIGHUP if it runs (on a cluster: gcache group apply {groups})")
    };
    let (start, cat) = if context.args.service {
        (String::new(), "sudo cat")
    } else {
        (
            format!(
                "\nStart gcache, or {running}:\n\n  gcache serve --config {config} --groups {groups}\n"
            ),
            "cat",
        )
    };
    let value = if files.token_path.exists() {
        format!("\"$({cat} {token})\"")
    } else {
        "THE_EXISTING_TOKEN".to_owned()
    };
    format!(
        r#"
The database is ready.
{start}
Put the group's token in the application's environment:

  export GCACHE_TOKEN={value}

For Django, install the hook gcache_django, and end settings.py with:

import os
INSTALLED_APPS = ["gcache_django", *INSTALLED_APPS]
MIDDLEWARE = ["gcache_django.middleware", *MIDDLEWARE]
GCACHE = {{"mode": "serve", "group": "{group}", "roles": {roles}, "url": f"redis://:{{os.environ['GCACHE_TOKEN']}}@127.0.0.1:9379"}}

For Node.js, install the hook gcache-pg, and add this before the application connects and defines its routes:

import gcache from "gcache-pg";
gcache.install(pg, {{ mode: "serve", group: "{group}", roles: {roles}, url: `redis://:${{process.env.GCACHE_TOKEN}}@127.0.0.1:9379` }});
app.use(gcache.middleware);

{config} and {token} are secrets that can read the tables. Keep them out of version control.
"#
    )
}
