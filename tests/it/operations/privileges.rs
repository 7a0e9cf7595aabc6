//! `REVOKE` and masking labels apply to the reads of a hook.

use super::audit::Deployment;
use super::healthy;
use crate::testkit::wait::until;

const TOTAL: &str = "SELECT total FROM orders WHERE id = $1";
const THROUGH_VIEW: &str = "SELECT total FROM shown WHERE id = $1";
const SEVEN: &str = r#"[["7"]]"#;

/// Prepares each case, waits for a hit, and expects a refusal after the change. `is_announced` says whether event
/// triggers see that change, so that the next read must reflect it.
async fn refuses(cases: &[(&str, &str, &str, bool)]) {
    let mut d = Deployment::new(&[]).await;
    d.postgres.sql(
        "create role staff; create view shown as table orders; grant select on shown to web, gcache; \
         grant usage on schema public to gcache",
    );
    d.serve();
    healthy(&d.cluster).await;
    let (mut app, session) = (d.connect().await, d.session().await);
    for (index, &(sql, preparation, change, is_announced)) in cases.iter().enumerate() {
        // A refused statement is tried again only after a pause.
        let sql =
            format!("{sql} LIMIT {}", index + 1).replace("total", &format!("total AS t{index}"));
        session.batch_execute(preparation).await.expect(preparation);
        app.until_hit(&sql, &["1"], SEVEN).await;
        session.batch_execute(change).await.expect(change);
        if is_announced {
            app.read(&sql, &["1"]).await.expect_err(change);
        }
        until(
            &format!("the report explains the refusal after {change}"),
            async || {
                let refused = app.read(&sql, &["1"]).await.is_err();
                let report = d.cluster.must(&["group", "report", "app", "--json"]).await;
                let is_explained = ["application's r", "security label"]
                    .iter()
                    .any(|it| report.contains(it));
                (refused && is_explained).then_some(()).ok_or(report)
            },
        )
        .await;
        // A statement that was admitted again would be a hit within a few reads.
        for _ in 0..20 {
            app.read(&sql, &["1"]).await.expect_err(change);
            d.postgres.sql("select");
        }
    }
}

#[tokio::test]
async fn a_revoked_privilege_ends_the_reads() {
    refuses(&[
        (
            TOTAL,
            "",
            "revoke select on orders from web; grant select (id) on orders to web",
            true,
        ),
        (
            THROUGH_VIEW,
            "",
            "alter view shown set (security_invoker)",
            true,
        ),
        (
            THROUGH_VIEW,
            "alter view shown reset (security_invoker)",
            "revoke all on shown from web",
            true,
        ),
        (
            TOTAL,
            "grant select on orders to web",
            "revoke usage on schema public from public",
            true,
        ),
    ])
    .await;
}

#[tokio::test]
async fn a_lost_membership_or_role_ends_the_reads() {
    let through_staff =
        "revoke all on orders from web; grant select on orders to staff; grant staff to web";
    refuses(&[
        (TOTAL, through_staff, "revoke staff from web", false),
        (
            TOTAL,
            "grant staff to web",
            "drop owned by web; drop role web",
            false,
        ),
    ])
    .await;
}

/// `SECURITY LABEL` needs a provider, such as PostgreSQL Anonymizer, and only stores these rows.
#[tokio::test]
async fn a_masking_label_ends_the_reads() {
    let on_column = "insert into pg_seclabel values ('orders'::regclass, 'pg_class'::regclass, 2, 'anon', 'MASKED WITH VALUE 0')";
    let on_role = "insert into pg_shseclabel values ('web'::regrole, 'pg_authid'::regclass, 'anon', 'MASKED')";
    refuses(&[
        (TOTAL, "", on_column, false),
        (TOTAL, "delete from pg_seclabel", on_role, false),
    ])
    .await;
}

#[tokio::test]
async fn a_view_whose_owner_loses_a_membership_is_no_longer_read() {
    let mut d = Deployment::new(&[]).await;
    d.postgres.sql(
        "create role staff; create role viewer in role staff; grant select on orders to staff; \
         create view shown as table orders; alter view shown owner to viewer; grant select on shown to web, gcache",
    );
    d.serve();
    healthy(&d.cluster).await;
    let mut app = d.connect().await;
    app.until_hit(THROUGH_VIEW, &["1"], SEVEN).await;
    d.postgres.sql("revoke staff from viewer");
    until("the read fails", async || {
        app.read(THROUGH_VIEW, &["1"]).await.err().ok_or("rows")
    })
    .await;
}
