// Runs a cluster on loopback with PostgreSQL, load, a fault now and then, and Prometheus, and shows all dashboards:
// `just monitor`. With `--shoot FOLDER` it takes pictures of Overview while healthy, of the others after some faults,
// and of Overview again after killing the cluster: `just dashboards-preview`.
// With `--prometheus URL` it only shows what that one has, such as the local ECS's.
// With `--calm` there are no faults: it ends after ten ordinary minutes, and fails if an alert fired: `just alerts-silent`.
import { execFileSync, spawn } from 'node:child_process';
import { createHash, randomBytes } from 'node:crypto';
import fs from 'node:fs';
import os from 'node:os';
import path from 'node:path';
import { fileURLToPath } from 'node:url';
import { parseArgs } from 'node:util';
import pg from 'pg';
import hook from '../../clients/node-postgres/index.cjs';
import { fixtures, line } from './fixtures.mjs';
import { history, sums } from './results.mjs';
import { serve } from './serve.mjs';

const ROOT = path.join(fileURLToPath(new URL('.', import.meta.url)), '..', '..');
const RULES = path.join(ROOT, 'grafana', 'prometheus');
const NODES = [1, 2, 3].map((n) => ({ name: `n${n}`, address: `127.0.61.${n}`, zone: 'abc'[n - 1] }));
const FRONTENDS = [1, 2].map((n) => ({ name: `f${n}`, address: `127.0.62.${n}`, zone: 'ab'[n - 1] }));
const PROMETHEUS = '127.0.63.1:9090';

/** As a setup with `--no-guard` would. A group that learns needs that record. */
const PUBLISH = `create publication gcache for table pgbench_accounts, payments;
  comment on publication gcache is 'gcache changes sql: {"guard":false}'`;

/** Between two faults, and how long each lasts. */
const FAULT_EVERY_MS = 35_000;
const FAULT_MS = 6_000;

/** How long the cluster runs without faults before the first picture, and recovers before the others. */
const HEALTHY_MS = 180_000;
const RECOVERY_MS = 15_000;

/** Keys in regular use. They fit in the cache; a scan of the whole table does not. */
const WORKING_SET = 10_000;

/** How long the cluster is down before the picture of the outage: enough for the paging alerts to fire. */
const OUTAGE_MS = 75_000;

/** What an ordinary week has, too, in ten minutes: a node joins, the groups change, the node leaves. */
const CALM_STEP_MS = 150_000;
const NEWCOMER = { name: 'n4', address: '127.0.61.4', zone: 'a' };

const GROUPS = `
[groups.accounts]
table = "pgbench_accounts"
key_column = "aid"
value_column = "abalance"
ttl = "60s"
stale = "10s"
stale_if_error = "10m"
copies = 2

[groups.tellers]
table = "slow_tellers"
key_column = "tid"
value_column = "tbalance"
ttl = "500ms"
stale = "0s"
`;

const TOKEN = randomBytes(32).toString('hex');

/** Groups for the Change Stream dashboard, and the pgbench script that changes their rows. */
const FOLLOWED = `
[groups.balances]
table = "pgbench_accounts"
key_column = "aid"
value_column = "abalance"
ttl = "1h"
follow = true
near_cache = true

[groups.app]
learn = ["pgbench_accounts", "payments"]
token_sha256 = "${createHash('sha256').update(TOKEN).digest('hex')}"
ttl = "1h"
follow = true
`;
const FOLLOWED_KEYS = 1_000;
const UPDATE = `\\set aid random(1, ${FOLLOWED_KEYS})
update pgbench_accounts set abalance = abalance + 1 where aid = :aid;
`;

/** Rows that take long enough for others to ask for them meanwhile. */
const SLOW_TELLERS = `create view slow_tellers as
  select tid, tbalance + length(pg_sleep(0.03)::text) as tbalance from pgbench_tellers`;

const CUSTOMERS = 200;
const PAYMENTS = `create table payments as
  select aid, day, random() * 100 as amount from generate_series(1, ${CUSTOMERS}) aid, generate_series(1, 1000) day;
  alter table payments add primary key (aid, day); analyze payments`;

const { values: flags } = parseArgs({ options: {
  port: { type: 'string', default: '3000' },
  gcache: { type: 'string', default: path.join(process.env.CARGO_TARGET_DIR ?? path.join(ROOT, 'target'), 'debug', 'gcache') },
  shoot: { type: 'string' },
  calm: { type: 'boolean' },
  prometheus: { type: 'string' },
} });

const folder = fs.mkdtempSync(path.join(os.tmpdir(), 'gcache-monitor-'));
const running = new Set();
let isEnding = false;
let isOutage = false;

const sleep = (ms) => new Promise((wake) => setTimeout(wake, ms));

/** Starts a program whose words go to a file. One that ends by itself ends the rest, unless it `mayEnd`. */
function start(name, program, args, { stdio = ['ignore', 'pipe', 'pipe'], mayEnd = () => false } = {}) {
  const child = spawn(program, args, { cwd: ROOT, stdio });
  const log = fs.createWriteStream(path.join(folder, `${name}.log`), { flags: 'a' });
  child.stdout.pipe(log, { end: false });
  child.stderr.pipe(log, { end: false });
  running.add(child);
  child.on('error', (error) => end(1, `${program}: ${error.message}`));
  child.on('exit', (status, signal) => {
    running.delete(child);
    if (!isEnding && !isOutage && !mayEnd()) end(1, `${name} ended (${signal ?? status}):\n${tail(name)}`);
  });
  return child;
}

function tail(name) {
  return fs.readFileSync(path.join(folder, `${name}.log`), 'utf8').split('\n').slice(-12).join('\n');
}

/** Ends all that was started, and the files with it. */
async function end(status, told) {
  if (isEnding) return;
  isEnding = true;
  if (told) console.error(told);
  for (const child of running) {
    child.kill('SIGCONT');
    child.kill('SIGTERM');
  }
  for (let waited = 0; running.size && waited < 15_000; waited += 50) await sleep(50);
  for (const child of running) child.kill('SIGKILL');
  fs.rmSync(folder, { recursive: true, force: true });
  process.exit(status);
}

async function postgres() {
  const child = start('postgres', 'tests/postgres', ['--port', '0', '--until-eof'], { stdio: ['pipe', 'pipe', 'pipe'] });
  const url = await new Promise((found) => child.stdout.once('data', (text) => found(String(text).trim())));
  execFileSync('pgbench', ['--initialize', '--quiet', '--scale', '1', url], { stdio: 'ignore' });
  execFileSync('psql', ['--quiet', '--command', SLOW_TELLERS, '--command', PAYMENTS, '--command', PUBLISH, url], { stdio: 'ignore' });
  return url;
}

function node({ name, address, zone }, origin) {
  const seeds = NODES.map((one) => one.address).join();
  // Small enough for the scan to cause evictions.
  const memory = flags.calm ? '64MiB' : '2MiB';
  const settings = ['cluster.name=preview', `node.memory=${memory}`, `node.leave_on_term=${name === NEWCOMER.name}`, `process.capacity=${name === 'n3' ? 'spot' : 'on-demand'}`];
  const args = ['node', '--id', name, '--host', address, '--zone', zone, '--seeds', seeds, '--data-dir', path.join(folder, 'data'), '--origin', origin];
  const one = { name, isKilled: false };
  one.child = start(name, flags.gcache, [...args, ...settings.flatMap((it) => ['--set', it])], { mayEnd: () => one.isKilled });
  return one;
}

function prometheus(page) {
  const job = (name, targets, cluster, more = '') =>
    `  - job_name: ${name}\n    honor_labels: true\n${more}    static_configs: [{ targets: [${targets}], labels: { cluster: ${cluster} } }]\n`;
  const own = `'${page.slice('http://'.length)}'`;
  fs.writeFileSync(path.join(folder, 'prometheus.yml'), [
    'global: { scrape_interval: 5s, evaluation_interval: 5s }\n',
    `rule_files: [${['recording', 'alerts', 'prices'].map((name) => `'${RULES}/${name}.yml'`)}]\n`,
    'scrape_configs:\n',
    `  - job_name: gcache\n    honor_labels: true\n    http_sd_configs: [{ url: 'http://${NODES[0].address}:2112/targets', refresh_interval: 5s }]\n`,
    // What is made up, or of another day, may well alert.
    ...(flags.calm ? [] : [
      job('faults', own, 'preview', '    metrics_path: /faults\n'),
      job('aws', own, 'preview', '    metrics_path: /fixtures\n'),
      job('results', own, 'preview', '    metrics_path: /results\n'),
    ]),
  ].join(''));
  const data = path.join(folder, 'prometheus');
  const text = path.join(folder, 'results.txt');
  fs.writeFileSync(text, history());
  execFileSync('promtool', ['tsdb', 'create-blocks-from', 'openmetrics', text, data], { stdio: 'ignore' });
  start('prometheus', 'prometheus', [`--config.file=${folder}/prometheus.yml`, `--storage.tsdb.path=${data}`, `--web.listen-address=${PROMETHEUS}`]);
}

/** What clients do beside reading single keys: many at once, deletes, and asking for newer values. */
async function others(url) {
  const key = () => Math.ceil(Math.random() * WORKING_SET);
  for (let round = 0; !isEnding; round += 1) {
    const keys = Array.from({ length: 20 }, () => String(key()));
    const post = { method: 'POST', headers: { 'content-type': 'application/json' }, body: JSON.stringify({ keys }) };
    const asked = [fetch(`${url}/v1/accounts`, post), fetch(`${url}/v1/accounts/${key()}`, { method: 'DELETE' }), fetch(`${url}/v1/accounts/${key()}?expire`, { method: 'DELETE' })];
    // Requests fail during faults and the outage.
    await Promise.allSettled(asked.map(async (one) => (await one).arrayBuffer()));
    await sleep(100);
  }
}

/** An application whose requests read through the driver hook. */
async function application(origin) {
  const url = `redis://:${TOKEN}@${FRONTENDS[0].address}:9379`;
  hook.install(pg, { mode: 'serve', group: 'app', roles: [new URL(origin).username], url });
  const pool = new pg.Pool({ connectionString: origin, max: 1 });
  pool.on('error', (error) => end(1, `application: ${error.message}`));
  const request = async () => {
    for (let read = 0; read < 5; read += 1) {
      const customer = [Math.ceil(Math.random() * CUSTOMERS)];
      await pool.query('select abalance from pgbench_accounts where aid = $1', customer);
      await pool.query('select day, amount from payments where aid = $1 order by amount desc limit 3', customer);
    }
  };
  while (!isEnding) {
    await hook.scope(request);
    await sleep(50);
  }
}

const faults = new Map();

/** Stops or kills one node after the other, for a few seconds, `rounds` times. */
async function harm(nodes, origin, rounds) {
  for (let round = 0; round < rounds; round += 1) {
    await sleep(FAULT_EVERY_MS);
    const place = (round + 1) % nodes.length;
    const [one, fault] = [nodes[place], round % 2 ? 'killed' : 'frozen'];
    faults.set(`${fault} ${one.name}`, [fault, one.name, 1]);
    one.isKilled = fault === 'killed';
    one.child.kill(one.isKilled ? 'SIGKILL' : 'SIGSTOP');
    await sleep(FAULT_MS);
    if (isEnding) return;
    if (one.isKilled) nodes[place] = node(NODES[place], origin);
    else one.child.kill('SIGCONT');
    faults.set(`${fault} ${one.name}`, [fault, one.name, 0]);
  }
}

/** Ten minutes without a fault. The alerts that fired, and those that nearly did. */
async function calm(origin, apply) {
  const told = (what) => console.log(`${new Date().toISOString().slice(11, 19)} ${what}`);
  await sleep(CALM_STEP_MS);
  told('a node joins');
  const newcomer = node(NEWCOMER, origin);
  await sleep(CALM_STEP_MS);
  told('the groups change');
  apply(GROUPS.replace('"60s"', '"70s"'));
  await sleep(CALM_STEP_MS);
  told('the node leaves');
  newcomer.isKilled = true;
  newcomer.child.kill('SIGTERM');
  await sleep(CALM_STEP_MS);
  const query = encodeURIComponent('count_over_time(ALERTS[10m])');
  const answer = await fetch(`http://${PROMETHEUS}/api/v1/query?query=${query}`);
  const { data } = await answer.json();
  const names = (state) => data.result.filter(({ metric }) => metric.alertstate === state).map(({ metric }) => JSON.stringify(metric));
  console.log(`pending for a while: ${names('pending').join(' ') || 'none'}`);
  return names('firing');
}

const showFaults = () => [...faults.values()].map(([fault, target, isOn]) => line(['gcache_fault_active_info', { fault, target }, isOn])).join('');

async function main() {
  if (flags.prometheus) {
    const page = await serve({ port: Number(flags.port), prometheus: flags.prometheus });
    console.log(`dashboards: ${page}`);
    if (flags.shoot) {
      const { shoot } = await import('./shoot.mjs');
      const found = await shoot(page, path.resolve(flags.shoot), 'local');
      await end(0, [...found.faults, ...found.empty].join('\n'));
    }
    return;
  }
  const page = await serve({ port: Number(flags.port), prometheus: `http://${PROMETHEUS}`, metrics: { '/fixtures': fixtures, '/results': sums, '/faults': showFaults } });
  const origin = await postgres();
  const nodes = NODES.map((one) => node(one, origin));
  const seeds = NODES.map((one) => one.address).join();
  const frontends = FRONTENDS.map(({ name, address, zone }) =>
    start(name, flags.gcache, ['frontend', '--resp-port', '9379', '--host', address, '--zone', zone, '--seeds', seeds, '--cluster-name', 'preview', '--set', `process.id=${name}`]));
  const apply = (text) => {
    const groups = path.join(folder, 'groups.toml');
    fs.writeFileSync(groups, text);
    execFileSync(flags.gcache, ['group', 'apply', groups, '--seeds', seeds, '--cluster-name', 'preview'], { stdio: ['ignore', 'ignore', 'inherit'] });
  };
  apply(flags.calm ? GROUPS : GROUPS + FOLLOWED);
  prometheus(page);
  const urls = FRONTENDS.map(({ address }) => `http://${address}:9999`);
  const load = (group, keys, rate, how, targets = urls) => start(`load-${group}-${keys}`, flags.gcache, ['loadgen', ...targets.flatMap((url) => ['--url', url]),
    '--group', group, '--keys', String(keys), '--rate', String(rate), '--distribution', how, '--duration', '24h']);
  load('accounts', WORKING_SET, 600, 'zipf:0.99');
  load('tellers', 10, 300, 'uniform');
  void others(urls[0]);
  if (flags.calm) {
    const fired = await calm(origin, apply);
    return await end(fired.length ? 1 : 0, fired.length ? `fired: ${fired.join('\n')}` : 'no alert fired in ten minutes');
  }
  load('balances', FOLLOWED_KEYS, 400, 'zipf:0.99', FRONTENDS.map(({ address }) => `redis://${address}:9379`));
  const script = path.join(folder, 'update.sql');
  fs.writeFileSync(script, UPDATE);
  start('writes', 'pgbench', ['--no-vacuum', '--rate', '20', '--time', '86400', '--file', script, origin]);
  void application(origin);
  console.log(`dashboards: ${page}   Prometheus: http://${PROMETHEUS}   logs: ${folder}\nCtrl-C ends it all.`);
  const disturb = (rounds) => {
    load('accounts', 110_000, 400, 'uniform');
    return harm(nodes, origin, rounds);
  };
  if (!flags.shoot) return await disturb(Infinity);
  await pictures(page, () => disturb(nodes.length), () => [...frontends, ...nodes.map((one) => one.child)]);
}

/** Takes all pictures and exits. `disturb` injects the faults, and `cluster` lists the processes to kill for the outage. */
async function pictures(page, disturb, cluster) {
  const { shoot } = await import('./shoot.mjs');
  const take = (wanted, suffix) => shoot(page, path.resolve(flags.shoot), 'preview', { wanted, suffix });
  const isOverview = (uid) => uid === 'gcache-overview';
  await sleep(HEALTHY_MS);
  const healthy = await take(isOverview);
  await disturb();
  await sleep(RECOVERY_MS);
  const others = await take((uid) => !isOverview(uid));
  isOutage = true;
  for (const child of cluster()) child.kill('SIGKILL');
  await sleep(OUTAGE_MS);
  const outage = await take(isOverview, '-outage');
  const failures = [healthy, others, outage].flatMap((one) => one.faults);
  await end(failures.length ? 1 : 0, [...healthy.empty, ...others.empty, ...failures].join('\n'));
}

process.on('SIGINT', () => end(0));
process.on('SIGTERM', () => end(0));
process.on('unhandledRejection', (error) => end(1, String(error?.stack ?? error)));
main().catch((error) => end(1, String(error.stack ?? error)));
