//! The steps that remain after `gcache setup`.

use serde_json::json;

use super::Context;
use crate::cli::group::init::shell_word;

/// `token` is `None` if it is unknown. `roles` are those that the application may use.
pub(super) fn text(
    context: &Context<'_>,
    token: Option<&str>,
    roles: &[String],
    omits_secrets: bool,
) -> String {
    let (files, group) = (&context.files, &context.args.group);
    let [config, groups] =
        [&files.config_path, &files.groups_path].map(|it| shell_word(&it.display().to_string()));
    let start = if context.args.service {
        String::new()
    } else {
        format!(
            "\nStart gcache, or send it SIGHUP if it runs:\n\n  gcache serve --config {config} --groups {groups}\n"
        )
    };
    let roles = if roles.is_empty() {
        json!(["ROLE_OF_THE_APPLICATION"])
    } else {
        json!(roles)
    };
    let url = json!(format!(
        "redis://:{}@127.0.0.1:9379",
        token.unwrap_or("TOKEN")
    ));
    let secrets = omits_secrets.then_some(
        "\nStatements that use secrets, such as password hashes, stay uncached. To cache them, repeat this with \
         --include-secrets.\n",
    );
    format!(
        r#"
The database is ready.
{start}
For Django, install the hook gcache_django, and end settings.py with:

INSTALLED_APPS = ["gcache_django", *INSTALLED_APPS]
MIDDLEWARE = ["gcache_django.middleware", *MIDDLEWARE]
GCACHE = {{"mode": "serve", "group": "{group}", "roles": {roles}, "url": {url}}}

For Node.js, install the hook gcache-pg, and add this before the application connects and defines its routes:

import gcache from "gcache-pg";
gcache.install(pg, {{ mode: "serve", group: "{group}", roles: {roles}, url: {url} }});
app.use(gcache.middleware);

The URL has the group's token, which can read the tables. Guard it like the application's database password.
{}"#,
        secrets.unwrap_or_default()
    )
}
