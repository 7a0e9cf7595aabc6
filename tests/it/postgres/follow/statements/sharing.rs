//! The limit of a table's dependencies, and a burst of writes to that table.

use super::start;
use crate::harness::followed::Followed;
use crate::harness::learning::{Application, TOKEN, learning_group};
use crate::testkit::wait::until_eq;

/// `kind` has one value, so it would be a useless dependency.
const PRODUCTS: &str = "create table products (id int primary key, a int, b int, c int, d int, kind int, stock int); \
    alter table products replica identity full; \
    insert into products select n, n, n, n, n, 1, 0 from generate_series(1, 3000) n; analyze products;";

const NAME: &str = "SELECT name FROM users WHERE id = 1";

/// A page with optional filters. Each statement returns the stock of the first product.
fn statements() -> Vec<String> {
    let filters = (1..32_usize).filter(|it| *it != 16).map(|set| {
        let columns = ["a", "b", "c", "d", "kind"].into_iter().enumerate();
        let used = columns.filter(|(index, _)| set >> index & 1 == 1);
        used.map(|(_, name)| format!("{name} = 1"))
            .collect::<Vec<_>>()
            .join(" AND ")
    });
    let alternatives = ["id = 1"; 20].join(" OR ");
    filters
        .chain([alternatives])
        .map(|it| format!("SELECT stock FROM products WHERE {it}"))
        .collect()
}

/// Reads every statement once, checks the results, and returns how many were not hits.
async fn misses(app: &mut Application, stock: u32) -> usize {
    let mut count = 0;
    for sql in statements() {
        let read = app.read(&sql, &[]).await;
        if let Ok((rows, _)) = &read {
            assert_eq!(*rows, format!(r#"[["{stock}"]]"#), "{sql}");
        }
        count += usize::from(!matches!(read, Ok((_, true))));
    }
    count
}

async fn until_hits(app: &mut Application, stock: u32) {
    until_eq("all statements are hits", 0, async || {
        misses(app, stock).await
    })
    .await;
}

async fn learn(nodes: usize) -> (Followed, Application) {
    let f = start(nodes, PRODUCTS, &learning_group("['products', 'users']")).await;
    let mut app = Application::connect(f.cluster.resp(0), TOKEN).await;
    until_hits(&mut app, 0).await;
    (f, app)
}

#[tokio::test]
async fn many_filters_share_few_selective_dependencies() {
    let (f, mut app) = learn(1).await;
    f.sql("update products set stock = 1 where id = 2");
    assert_eq!(misses(&mut app, 0).await, 0);
    // Two keys for each of four columns, two combinations, the primary key and four column sets.
    let keys = f.metric("gcache_changes_keys_total", &[]).await;
    assert!((2.0..=22.0).contains(&keys), "{keys}");
    f.sql("update products set stock = 1 where id > 1000");
    assert_eq!(misses(&mut app, 0).await, 0);
    f.sql("update products set stock = 7 where id = 1");
    assert_eq!(misses(&mut app, 7).await, statements().len());

    // A column that no dependency has still invalidates.
    f.sql("update products set kind = 2 where id = 1");
    for sql in statements().iter().filter(|it| it.contains("kind")) {
        assert_eq!(app.read(sql, &[]).await, Ok(("[]".into(), false)), "{sql}");
    }
}

#[tokio::test]
async fn shared_dependencies_outlast_the_reader_and_other_statistics() {
    let (mut f, mut app) = learn(3).await;
    let learned = async |f: &Followed| {
        f.cluster.json(&["group", "report", "app"]).await["learning"]["learned"].take()
    };
    let before = learned(&f).await;
    f.sql("alter table products alter kind set (n_distinct = 1000000), add note text; analyze products");
    f.spare().await;
    // Its admission follows the schema check that suspends the others.
    app.until_hit("SELECT note FROM products WHERE id = 1", &[], "[[null]]")
        .await;
    until_hits(&mut app, 0).await;
    let reader = f.reader().await;
    f.cluster.stop(reader).await;
    f.current().await;
    f.sql("update products set stock = 7 where id = 1");
    until_hits(&mut app, 7).await;
    let after = learned(&f).await;
    let is_kept = |it| after.as_array().unwrap().contains(it);
    assert!(
        before.as_array().unwrap().iter().all(is_kept),
        "{before}\n{after}"
    );
}

#[tokio::test]
async fn a_burst_of_small_commits_leaves_other_tables_cached() {
    let (f, mut app) = learn(1).await;
    app.until_hit(NAME, &[], r#"[["Ann"]]"#).await;
    let generation = f.generation("app").await;
    f.sql(
        "do $$ begin set synchronous_commit = off; for n in 0..11999 loop \
           update products set stock = stock + 1 where id = n % 3000 + 1; commit; end loop; end $$",
    );
    until_hits(&mut app, 4).await;
    assert!(app.read(NAME, &[]).await.unwrap().1);
    assert_eq!(f.generation("app").await, generation);
}

#[tokio::test]
async fn a_list_with_casts_matches_although_no_dependency_has_its_column() {
    let tags = "create table tags (id int primary key, a int, b int, c int, kind varchar(9), code char(3)); \
        alter table tags replica identity full; \
        insert into tags select n, n, n, n, 'x', 'x' from generate_series(1, 100) n; analyze tags;";
    let f = start(1, tags, &learning_group("['tags']")).await;
    let mut app = Application::connect(f.cluster.resp(0), TOKEN).await;
    let sql = |key, column| {
        format!("SELECT id FROM tags WHERE {key} = 1 AND {column} IN ($1::text, $2::text)")
    };
    // An array would not ignore the trailing space of a `char(n)`.
    let padded = sql("a", "code");
    // The third combination exceeds the limit, and a unique key needs no other column.
    for key in ["a", "b", "c", "id"] {
        for _ in 0..2 {
            if let Ok((rows, _)) = app.read(&padded, &["x ", "y"]).await {
                assert_eq!(rows, r#"[["1"]]"#);
            }
        }
        app.until_hit(&sql(key, "kind"), &["x", "y"], r#"[["1"]]"#)
            .await;
        // Otherwise each length would be learned as a statement of its own.
        let longer = sql(key, "kind").replace(')', ", $3::text)");
        let read = app.read(&longer, &["x", "y", "x"]).await;
        assert_eq!(read, Ok((r#"[["1"]]"#.into(), true)), "{longer}");
    }
    f.sql("update tags set kind = 'z' where id = 1");
    app.until_hit(&sql("c", "kind"), &["x", "y"], "[]").await;
}

#[tokio::test]
async fn a_first_load_describes_its_columns_once_and_shares_the_unique_keys() {
    let (f, _app) = learn(1).await;
    let count = statements().len() as u64;
    let descriptions = f
        .postgres
        .statements("%FROM (SELECT q.* FROM (SELECT) AS one%");
    assert!((count..2 * count).contains(&descriptions), "{descriptions}");
    // The statement with 20 alternatives confirms its key for each.
    let keys = f.postgres.statements("%to_regclass($1) AND i.indisunique%");
    assert!((1..count).contains(&keys), "{keys}");
}
