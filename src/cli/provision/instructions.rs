//! The steps that remain after `gcache setup`.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use serde_json::json;

use super::Context;
use crate::cli::group::init::shell_word;
use crate::cli::serve::proxy::DEFAULT_PORT;
use gcache_postgres::catalog::Catalog;

const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'_').remove(b'-');

/// The only directory with secrets that gcache-proxy.service can read.
const UNIT_DIRECTORY: &str = "/etc/gcache/proxy";

/// The commands that give gcache-proxy.service the group. They keep its `environment` file, if it has one.
fn unit_commands(upstream: &str, group: &str, token: &str, environment: Option<&str>) -> String {
    let install = |file: &str, name| format!("sudo install -m 640 {file} {UNIT_DIRECTORY}/{name}");
    let mut commands = vec![install(token, "token")];
    let path = format!("{UNIT_DIRECTORY}/environment");
    match environment {
        // The running proxy reloads the token.
        Some(it) if it.contains("--group") => return commands.concat(),
        Some(_) => commands.push(format!(
            "sudoedit {path}   # add --group {group} to OPTIONS"
        )),
        None => {
            let mut upstream = upstream.to_owned();
            if let Some((start, ca)) = upstream.split_once("sslrootcert=") {
                let ca = shell_word(&percent_decode_str(ca).decode_utf8_lossy());
                commands.push(install(&ca, "db-ca.pem"));
                upstream = format!("{start}sslrootcert={UNIT_DIRECTORY}/db-ca.pem");
            }
            let options = shell_word(&format!("OPTIONS=--upstream {upstream} --group {group}"));
            commands.push(format!("echo {options} | sudo tee {path}"));
        }
    }
    commands
        .push("sudo systemctl enable gcache-proxy && sudo systemctl restart gcache-proxy".into());
    commands.join("\n  ")
}

/// The proxy's commands, and the application's URL. `token` is the path of the token's file, if there is one.
fn proxy_lines(context: &Context<'_>, role: &str, token: Option<&str>) -> String {
    let (upstream, database) = Catalog::proxy_upstream(context.url).unwrap_or_default();
    let [role, database] = [role, &database].map(|it| utf8_percent_encode(it, ESCAPED).to_string());
    let group = &context.args.group;
    let quoted = upstream.contains(['?', '[']).then(|| shell_word(&upstream));
    let word = quoted.as_ref().unwrap_or(&upstream);
    let command = format!("gcache proxy --upstream {word} --group {group}");
    let start = match token {
        None => command,
        Some(token) if !context.args.service => format!("{command} --token-file {token}"),
        Some(token) => {
            let environment = std::fs::read_to_string(format!("{UNIT_DIRECTORY}/environment"));
            unit_commands(&upstream, group, token, environment.ok().as_deref())
        }
    };
    format!(
        "  {start}
  export DATABASE_URL=postgres://{role}:PASSWORD@127.0.0.1:{DEFAULT_PORT}/{database}"
    )
}

/// `roles` are those that the application uses. `has_new_url` is whether a running gcache has another.
pub(super) fn text(context: &Context<'_>, roles: &[String], has_new_url: bool) -> String {
    let role = roles.first().map_or("USER", String::as_str);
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
    let has_token = files.token_path.exists();
    let value = if has_token {
        format!("\"$({cat} {token})\"")
    } else {
        "THE_EXISTING_TOKEN".to_owned()
    };
    let proxy = proxy_lines(context, role, has_token.then_some(&token));
    let needs_token = if has_token {
        ""
    } else {
        ", with GCACHE_TOKEN as below"
    };
    format!(
        r#"
The database is ready.
{start}
Start the proxy beside the application{needs_token}, and give the application its URL.
Add --pool if the application connects for each request, and --cache if gcache is on another machine:

{proxy}

Django and Node.js can use a hook instead. Put the group's token in the application's environment:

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

{config}, {token} and {groups} have secrets that give access to the tables. Keep them out of version control.
"#
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_unit_gets_its_own_copy_of_the_ca_and_keeps_its_options() {
        let upstream = "postgres://db:5432?sslmode=verify-full&sslrootcert=/etc/a%20b.pem";
        let commands = |environment| unit_commands(upstream, "app", "app.token", environment);
        let new = commands(None);
        assert!(new.contains("640 '/etc/a b.pem' /etc/gcache/proxy/db-ca.pem\n"));
        assert!(new.contains("&sslrootcert=/etc/gcache/proxy/db-ca.pem --group app' | sudo tee"));
        let alone = commands(Some("OPTIONS=--pool"));
        assert!(alone.contains("add --group app") && !alone.contains("tee"));
        assert!(!commands(Some("OPTIONS=--pool --group app")).contains("restart"));
    }
}
