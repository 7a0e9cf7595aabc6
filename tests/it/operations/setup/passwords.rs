//! Passwords stay out of the process list: they come from the environment, `.pgpass` or a prompt.

use std::fs::Permissions;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Stdio};

use super::site::{MAIN, READY, Site};
use crate::testkit::process::{Ended, GCACHE, Start};
use crate::testkit::wait::until;

const ADMIN: &str = "Zq7 'a:\\é&%";
const ENCODED: &str = "Zq7%20%27a%3A%5C%C3%A9%26%25";

/// Has the superuser `admin` with the password [`ADMIN`], and the role `reader` with `sesame`.
fn start() -> Site {
    let site = Site::start("");
    site.sql(&format!(
        "create role admin login superuser password $${ADMIN}$$; create role reader login password 'sesame'"
    ));
    site
}

fn bare(site: &Site, role: &str) -> String {
    site.url(role, MAIN).replace(":gcache@", "@")
}

async fn run(site: &Site, env: &[(&str, &str)], args: &[&str]) -> Ended {
    let start = Start::new("gcache", site.folder()).env(env);
    start.gcache(args).ended().await
}

fn write_pgpass(site: &Site, text: &str, mode: u32) {
    site.write("pgpass", text);
    let permissions = Permissions::from_mode(mode);
    std::fs::set_permissions(site.folder().join("pgpass"), permissions).expect("the file exists");
}

/// Runs a shell command on a terminal, and types each reply after its prompt. Returns what the terminal has shown.
async fn on_terminal(site: &Site, command: &str, dialog: &[(&str, &str)]) -> String {
    let screen =
        std::fs::File::create(site.folder().join("screen")).expect("the folder is writable");
    let mut script = Command::new("script");
    script.args(["-qefc", command, "/dev/null"]).env_clear();
    script.env("GCACHE", *GCACHE).current_dir(site.folder());
    let mut child = script
        .stdin(Stdio::piped())
        .stdout(screen)
        .spawn()
        .expect("script is installed");
    let mut keyboard = child.stdin.take().expect("it is piped");
    for (prompt, reply) in dialog {
        until(prompt, async || {
            let shown = site.read("screen");
            shown.contains(prompt).then_some(()).ok_or(shown)
        })
        .await;
        keyboard
            .write_all(reply.as_bytes())
            .expect("the command is running");
    }
    until("the command ends", async || {
        child
            .try_wait()
            .expect("it is a child")
            .ok_or_else(|| site.read("screen"))
    })
    .await;
    site.read("screen")
}

#[tokio::test]
async fn a_password_in_any_argument_works_but_is_not_in_the_process_list() {
    let site = start();
    let (bare, port) = (bare(&site, "admin"), site.postgres.port());
    let full = bare.replace('@', &format!(":{ENCODED}@"));
    let quoted = ADMIN.replace('\\', "\\\\").replace('\'', "\\'");
    let keywords =
        format!("host=127.0.0.1 password='{quoted}' port={port} user=admin dbname={MAIN}");
    let digest = format!("frontend.tokens=name=a;sha256={}", "c0de".repeat(16));
    for flags in [
        &["--origin", &full][..],
        &[&format!("--origin={full}")],
        &["--origin", &format!("{bare}?password={ENCODED}")],
        &["--origin", &keywords],
        &["--set", &format!("origin.url={full}")],
        &["--origin", &full, "--set", &digest],
        &["--origin", &bare, &format!("--set=origin.password={ADMIN}")],
    ] {
        let screen = std::fs::File::create(site.folder().join("screen")).unwrap();
        let mut setup = Command::new(*GCACHE);
        setup
            .arg("setup")
            .args(flags)
            .env_clear()
            .current_dir(site.folder());
        setup
            .stdin(Stdio::piped())
            .stderr(screen.try_clone().unwrap());
        let mut child = setup.stdout(screen).spawn().unwrap();
        until(
            "the setup has logged in, and waits for a reply",
            async || {
                let shown = site.read("screen");
                shown.contains("[y/N]").then_some(()).ok_or(shown)
            },
        )
        .await;
        let read =
            |file: &str| std::fs::read_to_string(format!("/proc/{}/{file}", child.id())).unwrap();
        let (arguments, name) = (read("cmdline"), read("comm"));
        // This closes its input.
        child.wait().unwrap();
        assert!(
            !arguments.contains("Zq7")
                && !arguments.contains("c0dec0de")
                && arguments.contains("\0setup\0"),
            "{arguments:?}"
        );
        assert!(name.starts_with("gcache"), "{name}");
        assert!(!site.read("screen").contains("GCACHE_ARGUMENT"));
    }
}

#[tokio::test]
async fn every_command_finds_a_password_as_libpq_does_or_names_the_remedies() {
    let site = start();
    let url = bare(&site, "admin");
    let escaped = ADMIN.replace('\\', "\\\\").replace(':', "\\:");
    let lines = format!("# comment\r\n*:1:*:admin:wrong\r\n127.0.0.1:*:{MAIN}:admin:{escaped}\r\n");
    site.write(
        "g.toml",
        "[groups.t]\ntable = 'tags'\nkey_column = 'id'\nvalue = 'row'\nttl = '1h'\nfollow = true\n",
    );
    let role = [("GCACHE_READER", "made"), ("GCACHE_READER_PASSWORD", "x")];
    for command in [
        &["setup", "--dry-run"][..],
        &["database-role"],
        &["group", "init"],
        &["changes", "sql", "g.toml", "--role", "reader"],
    ] {
        let args = [command, &["--origin", &url]].concat();
        let with = async |variable| run(&site, &[role[0], role[1], variable], &args).await;
        write_pgpass(&site, &lines, 0o600);
        for variable in [("PGPASSWORD", ADMIN), ("PGPASSFILE", "pgpass")] {
            let ended = with(variable).await;
            assert_eq!(ended.code, Some(0), "{command:?}: {ended:?}");
        }
        write_pgpass(&site, &lines, 0o640);
        let ended = with(("PGPASSFILE", "pgpass")).await;
        assert_eq!(ended.code, Some(1), "{command:?}: {ended:?}");
        for words in ["chmod 600", "PGPASSWORD", ".pgpass", "terminal"] {
            assert!(ended.stderr.contains(words), "{words}: {ended:?}");
        }
    }
}

#[tokio::test]
async fn the_url_for_a_service_has_the_password_of_any_source() {
    let site = start();
    write_pgpass(&site, "*:*:*:*:sesame\n", 0o600);
    let url = bare(&site, "reader");
    let args = ["group", "init", "--print-url", "--origin", &url];
    for variable in [("PGPASSWORD", "sesame"), ("PGPASSFILE", "pgpass")] {
        let printed = run(&site, &[variable], &args).await.stdout;
        let ended = run(&site, &[], &["group", "init", "--origin", &printed]).await;
        assert!(!ended.stderr.contains("password"), "{ended:?}");
        assert!(printed.ends_with("password=sesame"), "{printed}");
    }
    assert_eq!(run(&site, &[], &args).await.code, Some(2));
}

#[tokio::test]
async fn a_terminal_is_asked_for_each_missing_password_without_echo() {
    let site = start();
    let (admin, reader) = (bare(&site, "admin"), bare(&site, "reader"));
    let (prompt, typed) = ("Password for user admin", format!("{ADMIN}\r"));
    let init = format!("$GCACHE group init --origin {admin} > init.toml; stty -a");
    let shown = on_terminal(&site, &init, &[(prompt, "Zq7\x03")]).await;
    assert!(
        shown.contains("none was entered") && shown.contains(" echo "),
        "{shown}"
    );
    on_terminal(&site, &init, &[(prompt, &typed)]).await;
    assert!(site.read("init.toml").contains("[groups.orders]"));

    let piped = format!("$GCACHE changes sql init.toml --origin {admin} | /bin/cat");
    let shown = on_terminal(&site, &piped, &[]).await;
    assert!(shown.contains("psql -f FILE"), "{shown}");

    let setup = format!("$GCACHE setup --origin {admin} --role-url {reader}");
    let dialog = [
        (prompt, &*typed),
        ("Password for user reader", "sesame\r"),
        ("[y/N]", "y\n"),
    ];
    let shown = on_terminal(&site, &setup, &dialog).await;
    assert!(shown.contains(READY), "{shown}");
    assert!(
        !shown.contains("Zq7") && !shown.contains("sesame"),
        "{shown}"
    );
    let config = site.read("gcache.toml");
    assert!(
        config.contains("reader:sesame@") && !config.contains("Zq7"),
        "{config}"
    );
}

#[tokio::test]
async fn the_password_of_the_administrator_is_never_taken_for_another_role() {
    let site = start();
    // Only the source of this password would show the mistake.
    site.sql("alter role admin password 'Zq7'; alter role reader password 'Zq7'");
    let (admin, reader) = (bare(&site, "admin"), bare(&site, "reader"));
    let args = ["setup", "--yes", "--origin", &admin, "--role-url", &reader];
    write_pgpass(&site, "*:*:*:*:Zq7\n", 0o600);
    site.write("services", "[admin]\npassword=Zq7\n");
    for env in [
        &[("PGPASSWORD", "Zq7")][..],
        &[("PGPASSFILE", "pgpass")],
        &[("PGSERVICEFILE", "services"), ("PGSERVICE", "admin")],
    ] {
        let ended = run(&site, env, &args).await;
        assert_eq!(ended.code, Some(2), "{env:?}: {ended:?}");
        assert!(ended.stderr.contains("line for reader"), "{ended:?}");
        assert!(!site.folder().join("gcache.toml").exists());
    }
    site.sql("alter role reader password 'sesame'");
    write_pgpass(&site, "*:*:*:reader:sesame\n", 0o600);
    // A repeated setup has the role's password in its file.
    for passfile in ["pgpass", "absent"] {
        let ended = run(
            &site,
            &[("PGPASSWORD", "Zq7"), ("PGPASSFILE", passfile)],
            &args,
        )
        .await;
        assert_eq!(ended.code, Some(0), "{ended:?}");
    }
    assert!(site.read("gcache.toml").contains("reader:sesame@"));
    for file in ["gcache.toml", "groups.toml", "app.token"] {
        assert!(!site.read(file).contains("Zq7"), "{file}");
    }
}
