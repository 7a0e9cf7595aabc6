//! The advice for a role without privileges, and for a misspelled table that exists in several schemas.

use super::{assert_contains_all, groups_in, init, run};
use crate::harness::fronted::Fronted;

/// Without any group there is no file, so the error lists every table.
pub(super) async fn assert_the_advised_grants_suffice(fronted: &Fronted, url: &str) {
    let (folder, postgres) = (fronted.dev.folder.path(), &fronted.postgres);
    postgres.sql(
        r#"create schema "Many"; create table "Many".partly (id int primary key); create table "a,b" (id int primary key);
        do $$ begin for i in 1..20 loop execute format('create table "Many"."T%s" (id int primary key)', i); end loop; end $$"#,
    );
    let command = ["group", "init", "--origin", url];
    for (args, count) in [
        (&["--schema", "Many"][..], 21),
        (&["keyless,\"a,b\"", "closed.t"], 3),
        (&["--tables", "denied,", "denied"], 1),
    ] {
        let refused = run(folder, &[], &[&command[..], args].concat()).await;
        let lines = refused.stderr.lines();
        let grants: Vec<_> = lines
            .filter_map(|line| Some(line.split_once("; run ")?.1))
            .collect();
        assert_eq!(
            (refused.code, grants.len()),
            (Some(1), count),
            "{refused:?}"
        );
        postgres.sql(&grants.join(";"));
        assert_eq!(
            groups_in(&init(folder, url, args).await.stdout).len(),
            count
        );
    }
    for (typed, suggested) in [
        ("partl", "public.partly"),
        ("public.partl", "public.partly"),
        ("Mani.partly", "Many.partly"),
    ] {
        let ended = run(folder, &[], &[&command[..], &[typed]].concat()).await;
        assert_contains_all(&ended.stderr, &[&format!("did you mean {suggested}?")]);
    }
}
