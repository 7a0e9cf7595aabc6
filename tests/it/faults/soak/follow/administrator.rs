//! A seeded database administrator, who changes the followed table and its surroundings while the clients run.

use std::time::Duration;

use anyhow::ensure;
use serde_json::Value;
use tokio::time::sleep;
use tokio_postgres::Client;

use super::{GROUPS, ROWS, connect};
use crate::testkit::processes::Processes;
use crate::testkit::wait::until_every;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Longer than `max_staleness`, so that a missed change becomes a violation.
const HOLD: Duration = Duration::from_secs(5);

/// Creates the nodes' role, and the table `accounts`, whose new partitions are not published. Nothing follows `control`.
pub(super) fn schema() -> String {
    format!(
        "create table accounts_0 (id bigint primary key, version bigint not null, note text) with (fillfactor = 50); \
         insert into accounts_0 select n, 0, repeat('.', 100) from generate_series(0, {ROWS} - 1) n; \
         create publication gcache for table accounts_0; analyze accounts_0; \
         create table accounts (like accounts_0) partition by range (id); \
         alter table accounts attach partition accounts_0 for values from (0) to ({ROWS}); \
         create table control as select 0 id, 0 version; \
         create role cache login replication password 'sesame'; create role analyst; \
         grant select on accounts to cache"
    )
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Task {
    AddAndDropColumn,
    ChangeColumnType,
    BuildIndex,
    VacuumFull,
    Grants,
    NewPartition,
    LongTransaction,
    SearchPath,
}

const TASKS: [Task; 8] = [
    Task::AddAndDropColumn,
    Task::ChangeColumnType,
    Task::BuildIndex,
    Task::VacuumFull,
    Task::Grants,
    Task::NewPartition,
    Task::LongTransaction,
    Task::SearchPath,
];

pub(super) struct Administrator {
    random: fastrand::Rng,
    /// The rest of a shuffled round of all tasks.
    agenda: Vec<Task>,
    /// Makes the names of new objects unique.
    serial: usize,
}

impl Administrator {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            random: fastrand::Rng::with_seed(seed),
            agenda: Vec::new(),
            serial: 0,
        }
    }

    pub(super) fn next_task(&mut self) -> Task {
        if self.agenda.is_empty() {
            self.agenda = TASKS.to_vec();
            self.random.shuffle(&mut self.agenda);
        }
        self.agenda.pop().expect("it was just filled")
    }

    /// Performs a task as the superuser of `primary`. Fails if one of its statements does.
    pub(super) async fn perform(
        &mut self,
        task: Task,
        primary: &str,
        cluster: &Processes,
    ) -> anyhow::Result<()> {
        self.serial += 1;
        let (client, n) = (connect(primary).await?, self.serial);
        let statements = match task {
            Task::AddAndDropColumn => vec![
                format!("alter table accounts add column extra_{n} int default {n}"),
                format!("alter table accounts drop column extra_{n}"),
            ],
            Task::ChangeColumnType => {
                let length = self.random.usize(100..200);
                vec![format!(
                    "alter table accounts alter note type varchar({length})"
                )]
            }
            Task::BuildIndex => vec![
                format!("create index concurrently index_{n} on accounts_0 (note)"),
                "reindex table concurrently accounts_0".to_owned(),
                format!("drop index concurrently index_{n}"),
            ],
            Task::VacuumFull => vec!["vacuum (full, analyze) accounts".to_owned()],
            Task::Grants => vec![
                "grant select on all tables in schema public to analyst".to_owned(),
                "revoke select on accounts from analyst".to_owned(),
            ],
            Task::NewPartition => return add_partition(&client, cluster, n).await,
            Task::LongTransaction => return hold_transaction(&client).await,
            Task::SearchPath => return switch_schema(&client, cluster, n).await,
        };
        for statement in statements {
            client.batch_execute(&statement).await?;
            sleep(Duration::from_millis(self.random.u64(..500))).await;
        }
        Ok(())
    }
}

/// Waits until the JSON output of a command contains something, and returns that.
pub(super) async fn until_shown<T>(
    cluster: &Processes,
    command: [&str; 2],
    find: impl Fn(&Value) -> Option<T>,
) -> T {
    until_every(POLL_INTERVAL, &command.join(" "), async || {
        let ended = cluster.operate(&[command[0], command[1], "--json"]).await;
        let output = serde_json::from_str(&ended.stdout).unwrap_or_default();
        find(&output).ok_or(ended.stdout)
    })
    .await
}

/// The group cannot recover unaided, so this runs the SQL that its status names.
async fn add_partition(client: &Client, cluster: &Processes, n: usize) -> anyhow::Result<()> {
    let (from, to) = (n * ROWS, (n + 1) * ROWS);
    let create = format!(
        "create table accounts_{n} partition of accounts (primary key (id)) for values from ({from}) to ({to})"
    );
    client.batch_execute(&create).await?;
    let fix = until_shown(cluster, ["changes", "status"], |status| {
        let fields = status["groups"][0].as_object()?.values();
        let mut texts = fields.filter_map(Value::as_str);
        texts.find_map(|text| Some(text.split_once("or run: ")?.1.to_owned()))
    })
    .await;
    sleep(HOLD).await;
    Ok(client.batch_execute(&fix).await?)
}

/// The reader loses its slot and its copy while a write transaction is open, which delays the new slot.
async fn hold_transaction(client: &Client) -> anyhow::Result<()> {
    client
        .batch_execute("begin; update control set version = version + 1 where id = 0")
        .await?;
    sleep(HOLD).await;
    let terminate = "select pg_terminate_backend(active_pid) from pg_replication_slots where slot_type = 'logical'";
    ensure!(
        !client.query(terminate, &[]).await?.is_empty(),
        "there is no slot"
    );
    sleep(HOLD).await;
    Ok(client.batch_execute("commit").await?)
}

/// Moves the nodes to a mirror of `accounts` in another schema, and back. The mirror then falls behind, so a load or
/// a reader that stays there causes violations.
async fn switch_schema(client: &Client, cluster: &Processes, n: usize) -> anyhow::Result<()> {
    let mirror = format!("mirror_{n}");
    let create = format!(
        "create schema {mirror}; create table {mirror}.accounts (id bigint primary key, version bigint not null); \
         create function {mirror}.copy() returns trigger language plpgsql as \
           'begin update {mirror}.accounts set version = new.version where id = new.id; return null; end'; \
         create trigger {mirror} after update on accounts for each row execute function {mirror}.copy(); \
         insert into {mirror}.accounts select id, version from accounts; \
         grant usage on schema {mirror} to cache; grant select on {mirror}.accounts to cache; \
         alter publication gcache add table {mirror}.accounts"
    );
    client.batch_execute(&create).await?;
    for path in [mirror.as_str(), "public"] {
        client
            .batch_execute(&format!("alter role cache set search_path = {path}"))
            .await?;
        let is_adopted =
            |status: &Value| (status["database"]["schemas"] == format!("{{{path}}}")).then_some(());
        until_shown(cluster, ["cluster", "status"], is_adopted).await;
        cluster.until_following(&GROUPS).await;
        sleep(HOLD).await;
    }
    // By itself, DROP TRIGGER locks the partitions before their parent, and can deadlock with a write.
    let drop = format!("begin; lock table accounts; drop trigger {mirror} on accounts; commit");
    Ok(client.batch_execute(&drop).await?)
}
