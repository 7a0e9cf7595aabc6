//! Query groups: key columns in several tables, mapping queries, and tables that reset the group or are ignored.

use crate::harness::followed::{Followed, Options, is_hit};

const TABLES: &str = "create table countries (code text primary key, name text); \
    create table rates (id int primary key, rate int); \
    create table products (id int primary key, name text); \
    create table orders (id int primary key, note text, country text); \
    create table items (order_id int, product_id int, primary key (order_id, product_id)); \
    insert into countries values ('us', 'US'); insert into rates values (1, 5); \
    insert into products values (1, 'pen'), (2, 'ink'), (3, 'pad'); \
    insert into orders values (1, 'a', 'us'), (2, 'b', 'us'), (3, 'c', 'us'); \
    insert into items values (1, 1), (2, 1), (3, 2);";

const GROUPS: &str = r#"
[groups.orders]
query = """
SELECT o.id, concat_ws(' ', o.note, c.name, (SELECT max(rate) FROM rates),
  (SELECT string_agg(p.name, '+' ORDER BY p.id)
   FROM items i JOIN products p ON p.id = i.product_id WHERE i.order_id = o.id))
FROM orders o JOIN countries c ON c.code = o.country WHERE o.id = ANY($1)"""
key_type = "integer"
ttl = "1h"
negative_ttl = "1h"
follow = [
  { table = "orders", columns = ["id"] },
  { table = "items", columns = ["order_id"] },
  { table = "products", columns = ["id"], keys = "SELECT order_id FROM items WHERE product_id = ANY($1)" },
  { table = "rates", reset = true },
  { table = "countries", ignore = true },
]
"#;

#[tokio::test]
async fn each_table_of_a_query_invalidates_the_keys_that_its_entry_names() {
    let followed = Followed::start(Options {
        nodes: 3,
        sql: TABLES,
        groups: GROUPS,
        ..Options::default()
    })
    .await;
    let cached = async |key, value| followed.cached("orders", key, value).await;
    let generation = followed.generation("orders").await;
    cached("1", "a US 5 pen").await;
    cached("2", "b US 5 pen").await;
    cached("3", "c US 5 ink").await;

    followed.sql("update orders set note = 'A' where id = 1; insert into items values (2, 3)");
    cached("1", "A US 5 pen").await;
    cached("2", "b US 5 pen+pad").await;
    followed.sql("update products set name = 'quill' where id = 1");
    cached("1", "A US 5 quill").await;
    cached("2", "b US 5 quill+pad").await;

    // The mapping runs after both commits, and no longer finds the order. The later commit must invalidate it.
    let client = followed.connect().await;
    let both = "begin; update products set name = 'nib' where id = 1; commit; \
        begin; delete from items where order_id = 1; commit";
    client.batch_execute(both).await.unwrap();
    let read = async |key| followed.get_after("orders", key, "now").await;
    read("1").await.assert_value("A US 5");
    read("2").await.assert_value("b US 5 nib+pad");

    // Neither an ignored table nor a rolled-back change invalidates anything.
    followed.sql("begin; update products set name = 'never'; rollback");
    followed.sql("update countries set name = 'USA'; delete from orders where id = 1");
    followed.absent("orders", "1").await;
    let untouched = followed.get("orders", "3").await;
    untouched.assert_value("c US 5 ink");
    assert!(is_hit(&untouched));
    assert_eq!(followed.generation("orders").await, generation);

    followed.sql("update rates set rate = 7");
    cached("3", "c USA 7 ink").await;
    assert!(followed.generation("orders").await > generation);
}

const FAILING: &str = r#"
[groups.items]
query = "SELECT i.order_id, p.name FROM items i JOIN products p ON p.id = i.product_id WHERE i.order_id = ANY($1)"
key_type = "integer"
ttl = "1h"
follow = [
  { table = "items", columns = ["order_id"] },
  { table = "products", columns = ["id"], keys = "SELECT order_id / (product_id - 2) * -1 FROM items WHERE product_id = ANY($1)" },
]
"#;

#[tokio::test]
async fn a_mapping_that_fails_resets_its_group() {
    let followed = Followed::start(Options {
        sql: TABLES,
        groups: FAILING,
        ..Options::default()
    })
    .await;
    followed.cached("items", "3", "ink").await;
    // The mapping divides by zero for this product.
    followed.sql("update products set name = 'toner' where id = 2");
    followed.cached("items", "3", "toner").await;
    let status = followed.status().await;
    let resets = status["groups"][0]["resets"].as_array();
    let reset = resets.and_then(|resets| resets.last()).expect("a reset");
    assert_eq!(reset["reason"], "mapping_failed", "{status}");

    let generation = followed.generation("items").await;
    followed.cached("items", "1", "pen").await;
    followed.sql("update products set name = 'quill' where id = 1");
    followed.cached("items", "1", "quill").await;
    assert_eq!(followed.generation("items").await, generation);
}

#[tokio::test]
async fn a_lock_and_a_batch_with_too_many_keys_do_not_reset_the_group() {
    let many = "insert into products select n, 'old' from generate_series(10, 265) n; \
        insert into items select n, 10 + n % 256 from generate_series(1024, 104000) n; \
        create index on items (product_id)";
    let followed = Followed::start(Options {
        sql: &format!("{TABLES} {many}"),
        groups: &FAILING.replace("order_id / (product_id - 2) * -1", "order_id"),
        ..Options::default()
    })
    .await;
    let generation = followed.generation("items").await;
    followed.cached("items", "3", "ink").await;
    let migration = followed.connect().await;
    migration
        .batch_execute("begin; reindex table items")
        .await
        .unwrap();
    followed.sql("update products set name = 'toner' where id = 2");
    let is_named = |status: &serde_json::Value| {
        status["problem"]
            .to_string()
            .contains("keys query of the group items")
    };
    followed
        .until_status("the lock is reported", is_named)
        .await;
    migration.batch_execute("commit").await.unwrap();
    followed.cached("items", "3", "toner").await;

    for key in ["1024", "1279"] {
        followed.cached("items", key, "old").await;
    }
    followed.sql("update products set name = 'new' where id >= 10");
    for key in ["1024", "1279"] {
        followed.cached("items", key, "new").await;
    }
    assert_eq!(followed.generation("items").await, generation);
}

#[tokio::test]
async fn a_mapping_whose_function_catches_all_errors_misses_no_key_during_a_lock() {
    let function = "create function orders_of(int[]) returns setof int stable language plpgsql as $$ begin \
        return query select order_id from items where product_id = any($1); exception when others then return; end $$";
    let mapping = "order_id / (product_id - 2) * -1 FROM items WHERE product_id = ANY($1)";
    let followed = Followed::start(Options {
        sql: &format!("{TABLES} {function}"),
        groups: &FAILING.replace(mapping, "orders_of($1)"),
        ..Options::default()
    })
    .await;
    followed.cached("items", "3", "ink").await;
    let migration = followed.connect().await;
    migration
        .batch_execute("begin; reindex table items")
        .await
        .unwrap();
    followed.sql("update products set name = 'toner' where id = 2");
    // The lock outlasts the usual lock timeout of a mapping.
    migration
        .batch_execute("select pg_sleep(1); commit")
        .await
        .unwrap();
    followed.cached("items", "3", "toner").await;
}
