//! What the administrator sees before deciding.

use super::site::{Site, assert_ended};

#[tokio::test]
async fn the_question_fits_one_screen_and_a_dry_run_has_the_rest() {
    let tables = (10..40).map(|n| {
        format!(
            "create table included_{n} (id int primary key, code int unique); create unlogged table omitted_{n} ();"
        )
    });
    let site = Site::start(&String::from_iter(tables));
    let initial = site.state();
    let asked = site.gcache(&["setup", "--origin", site.postgres.url()]);
    let asked = asked.ended().await;
    let lines = asked.stdout.lines().chain(asked.stderr.lines());
    let rows: usize = lines.map(|it| it.len().div_ceil(120).max(1)).sum();
    assert!(rows <= 24, "{rows} rows: {asked:?}");
    assert_ended(&asked, 1, &["Tables", "Left out", "Access", "WAL", "Locks"]);
    assert!(asked.stdout.trim_end().ends_with("[y/N]"), "{asked:?}");

    let dry = site.setup(&["--dry-run"]).await;
    assert!(dry.stdout.contains("CREATE ROLE \"gcache\""), "{dry:?}");
    for n in 10..40 {
        let change = format!("\"included_{n}\" REPLICA IDENTITY FULL");
        assert!(dry.stdout.contains(&change), "{dry:?}");
        assert!(dry.stderr.contains(&format!("omitted_{n}")), "{dry:?}");
    }
    assert_eq!(site.state(), initial);

    site.setup(&["users"]).await;
    let prepared = site.state();
    let dry = site.setup(&["--undo", "--dry-run"]).await;
    assert!(dry.stdout.contains("DROP ROLE \"gcache\""), "{dry:?}");
    assert_eq!(site.state(), prepared);
}
