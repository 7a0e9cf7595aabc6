"""The database as nodes see it: its endpoints, the CAs that verify it, and the SQL for a reader's role."""

import dataclasses
import hashlib
import json
import re
import ssl
import urllib.parse
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from . import aws, parameters, stacks
from .aws import Lacking, say
from .parameters import Values

DEFAULT_PORT = "5432"
DEFAULT_ROLE = "gcache_reader"
MAX_IDENTIFIER_BYTES = 63

# Secrets Manager's limit, which applies to the CA file and to the groups file.
MAX_SECRET_BYTES = 65536

# The checks of `gcache database-role`.
ROLE_QUERIES = parameters.ECS.parent / "crates" / "postgres" / "src" / "setup" / "role"

RDS_BUNDLE = parameters.ECS / "image" / "rds.pem"

# The values of sslrootcert in nodes.yaml.
IMAGE_CA = "/etc/ssl/certs/rds.pem"
OWN_CA = "env:GCACHE_DATABASE_CA"

# TABLE or SCHEMA.TABLE in a groups file, where each part may be quoted.
TABLE_NAME = re.compile(r'(?:("(?:[^"]|"")+"|[^".]+)\.)?("(?:[^"]|"")+"|[^".]+)')

# A query's final semicolon, and comments after it. Text with a quote could be the end of a string instead.
QUERY_END = re.compile(r""";(?:[\s;]|--[^\n'"$]*(?:\n|\Z))*\Z""")

PEM_CERTIFICATE = re.compile(r"-----BEGIN CERTIFICATE-----([^-]*)-----END CERTIFICATE-----")
KEY_TYPES = ("text", "smallint", "integer", "bigint", "uuid", "date")

# The database's owner could otherwise shadow a function or operator, and so run code as the role that runs the script.
SECURE_SEARCH_PATH = """-- Only the groups' queries use this session's search_path.
DO $$ BEGIN
  PERFORM pg_catalog.set_config('gcache.search_path', pg_catalog.current_setting('search_path'), true);
END $$;
SET LOCAL search_path = pg_catalog, pg_temp;"""


def is_existing(values: Mapping[str, str]) -> bool:
    """Whether the user brings the database. `values` may also be the parameters of a deployed data stack."""
    return bool(values.get("DatabaseEndpoint"))


@dataclasses.dataclass(frozen=True)
class Endpoint:
    """Where a server listens. Parts that were not given are empty."""

    host: str
    port: str = ""
    name: str = ""
    ssl_mode: str = ""


def parse_endpoint(text: str) -> Endpoint:
    """Reads HOST[:PORT][/NAME], or that as a PostgreSQL URL. A ValueError never quotes a possible password."""
    if "@" in text or "password" in text.lower().partition("?")[2]:
        raise ValueError("it has credentials; remove them, and put them in the secret DatabaseSecretArn")
    parts = re.fullmatch(
        r"(?:(?:jdbc:)?postgres(?:ql)?://)?([\w-]{1,63}(?:\.[\w-]{1,63})*)\.?(?::(\d{1,5}))?(?:/([^/?]*))?(?:\?(.*))?",
        text,
        re.ASCII | re.IGNORECASE,
    )
    if not parts or not 1 <= int(parts[2] or DEFAULT_PORT) <= 65535:
        raise ValueError("expected a host name or an IPv4 address, with an optional :PORT from 1 to 65535")
    options = dict(urllib.parse.parse_qsl(parts[4] or "", keep_blank_values=True))
    if set(options) - {"sslmode"}:
        raise ValueError("a URL can have no option but sslmode; for a CA, set DatabaseCaFile")
    port = str(int(parts[2])) if parts[2] else ""
    return Endpoint(parts[1].lower(), port, urllib.parse.unquote(parts[3] or ""), options.get("sslmode", ""))


def replica_urls(values: Mapping[str, str], root: str) -> str:
    """The URLs of an existing database's replicas, with the same options as the primary's URL in nodes.yaml."""
    mode = values.get("DatabaseSslMode", "verify-full")
    options = f"sslmode={mode}" + (f"&sslrootcert={root}" if mode.startswith("verify-") else "")
    port = values.get("DatabasePort", DEFAULT_PORT)
    replicas = map(parse_endpoint, parameters.split(values.get("DatabaseReplicaEndpoints", "")))
    return " ".join(
        f"postgres://{each.host}:{each.port or port}/{values['DatabaseName']}?{options}" for each in replicas
    )


def bundle_covers(region: str) -> bool:
    """Whether the image's RDS bundle has a root CA for the region."""
    return any(is_rds_root(each, region) for each in certificates_in(RDS_BUNDLE.read_text("utf-8")))


def is_rds_root(der: bytes, region: str) -> bool:
    return f"Amazon RDS {region} Root CA".encode() in der


def certificates_in(pem: str) -> list[bytes]:
    """The distinct certificates in PEM text, in DER."""
    return list(dict.fromkeys(ssl.PEM_cert_to_DER_cert(each[0]) for each in PEM_CERTIFICATE.finditer(pem)))


def rds_region(host: str) -> str | None:
    """The region in an RDS endpoint, or None for another host."""
    found = re.search(r"\.([a-z0-9-]+)\.rds\.amazonaws\.com$|\.rds\.([a-z0-9-]+)\.amazonaws\.com\.cn$", host)
    return found[1] or found[2] if found else None


def hosts(values: Mapping[str, str]) -> list[str]:
    """The primary and the replicas of an existing database."""
    endpoints = f"{values.get('DatabaseEndpoint', '')},{values.get('DatabaseReplicaEndpoints', '')}"
    return [each.partition(":")[0] for each in parameters.split(endpoints)]


def read_ca(values: Mapping[str, str], region: str) -> str:
    """The certificates of DatabaseCaFile (PEM or DER) as PEM that fits in a secret. Raises Lacking.

    AWS's global bundle does not fit, so it is reduced to the roots for `region` and for the regions of the endpoints.
    """
    file = Path(values["DatabaseCaFile"])
    file = Path.home() / file.relative_to("~") if file.parts[:1] == ("~",) else file
    data = parameters.read_bytes(file, "DatabaseCaFile")
    is_der = data.startswith(b"\x30\x82")
    text = ssl.DER_cert_to_PEM_cert(data) if is_der else parameters.decode(data, f"DatabaseCaFile {file}")
    if "PRIVATE KEY-----" in text:
        raise Lacking(f"DatabaseCaFile {file} holds a private key; give a file with only CA certificates")
    try:
        found = certificates_in(text)
        if len(found) == 0 or text.count("BEGIN CERTIFICATE") != len(PEM_CERTIFICATE.findall(text)):
            raise ValueError
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(cadata=b"".join(found))
    except (ValueError, ssl.SSLError):
        raise Lacking(
            f"DatabaseCaFile {file} has no certificate or a damaged one; give the CA that signed the server, in PEM"
        ) from None
    pem = "".join(map(ssl.DER_cert_to_PEM_cert, found))
    if len(pem) > MAX_SECRET_BYTES:
        regions = {region, *filter(None, map(rds_region, hosts(values)))}
        kept = [der for der in found if b"Amazon RDS " not in der or any(is_rds_root(der, each) for each in regions)]
        pem = "".join(map(ssl.DER_cert_to_PEM_cert, kept))
    if not 0 < len(pem) <= MAX_SECRET_BYTES:
        raise Lacking(
            f"DatabaseCaFile {file} is larger than a secret's {MAX_SECRET_BYTES} bytes; "
            "keep only the CA that signed the server"
        )
    return pem


def stored_ca(env: str) -> str:
    reply = aws.call("secretsmanager", "get-secret-value", "--secret-id", f"gcache/{env}/database-ca")
    return str(reply.get("SecretString", ""))


def store_ca(env: str, pem: str) -> None:
    secret = f"gcache/{env}/database-ca"
    if stored_ca(env) == pem:
        return
    say(f"database: storing the CA certificates in the secret {secret}")
    with aws.private_file(pem) as uri:
        aws.call("secretsmanager", "put-secret-value", "--secret-id", secret, "--secret-string", uri)


def prepare(env: str, values: Mapping[str, str], dry_run: bool = False) -> Values:
    """Stores DatabaseCaFile, unless `dry_run`, and returns the nodes stack's parameters that depend on the database.

    Call it after the data stack. Without DatabaseCaFile the stored CAs stay in use; an empty one selects the image's.
    """
    if values.get("DatabaseCaFile"):
        pem = read_ca(values, aws.region())
        if not dry_run:
            store_ca(env, pem)
        has_own_ca, digest = "true", hashlib.sha256(pem.encode()).hexdigest()
    else:
        held = {} if "DatabaseCaFile" in values else stacks.held(env, "nodes")
        has_own_ca, digest = held.get("OwnDatabaseCa", "false"), held.get("DatabaseCaDigest", "none")
    root = OWN_CA if has_own_ca == "true" else IMAGE_CA
    if is_existing(values):
        urls = replica_urls(values, root)
    else:
        urls = (stacks.outputs(env, "data") or {}).get("Replicas", "none")
        urls = "" if urls == "none" else urls.replace(IMAGE_CA, root)
    return {"ReplicaUrls": urls, "OwnDatabaseCa": has_own_ca, "DatabaseCaDigest": digest}


class UnparsedGroups(Lacking):
    """A groups file that this Python cannot parse, although gcache may."""


def read_groups(file: str) -> dict[str, dict[str, Any]]:
    """The groups in a file that fits in its secret. Raises Lacking. Their fields are for gcache to validate."""
    text = parameters.decode(parameters.read_bytes(Path(file), "groups file"), f"groups file {file}")
    if (size := len(text.encode())) > MAX_SECRET_BYTES:
        raise Lacking(
            f"groups file {file} has {size} bytes, and its secret holds {MAX_SECRET_BYTES}; "
            "remove comments, or move long queries into views"
        )
    if not text.strip():
        raise Lacking(f"groups file {file} is empty; start from config/groups.example.toml")
    try:
        import tomllib
    except ImportError:
        raise UnparsedGroups(f"reading groups file {file} requires Python 3.11 or later") from None
    try:
        groups = tomllib.loads(text).get("groups", {})
    except (ValueError, RecursionError) as error:
        # gcache reads TOML 1.1, which extends inline tables and escapes. Python reads TOML 1.0.
        is_newer = re.search(r"= *\{|\\[ex]", text)
        raise (UnparsedGroups if is_newer else Lacking)(f"groups file {file} is not valid TOML 1.0: {error}") from None
    if not isinstance(groups, dict) or not all(isinstance(each, dict) for each in groups.values()):
        raise Lacking(f"groups file {file} must have a [groups.NAME] section for each group")
    return groups


def identifier(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'


def unquote(name: str) -> str:
    return name[1:-1].replace('""', '"') if name.startswith('"') else name


def literal(text: str) -> str:
    """A dollar-quoted string, whose meaning depends on no setting."""
    tag = "$$"
    while (text + tag).index(tag) < len(text):
        tag = f"$q{tag[1:]}"
    return f"{tag}{text}{tag}"


def block(body: str) -> str:
    return f"DO {literal(body)};"


def check_name(what: str, name: str) -> str:
    if not name.isprintable() or not 0 < len(name.encode()) <= MAX_IDENTIFIER_BYTES:
        raise Lacking(f"invalid {what} {name!r}; expected 1 to {MAX_IDENTIFIER_BYTES} bytes of printable characters")
    return name


def schema_grants(role: str) -> str:
    """Grants table by table, because ON ALL TABLES fails as a whole on one table of another owner."""
    loop = f"""
DECLARE t regclass;
BEGIN
  FOR t IN SELECT oid FROM pg_class
           WHERE relnamespace = 'public'::regnamespace AND relkind IN ('r', 'p', 'v', 'm', 'f') LOOP
    BEGIN
      EXECUTE format('GRANT SELECT ON %s TO %I', t, {literal(role)});
    EXCEPTION WHEN insufficient_privilege THEN NULL;
    END;
    IF NOT has_table_privilege({literal(role)}::name, t, 'SELECT') THEN
      RAISE WARNING 'skipped %: only its owner can grant it', t;
    END IF;
  END LOOP;
END """
    return f"""-- All present and future tables of the schema public. With --groups, only the cached ones.
GRANT USAGE ON SCHEMA public TO {identifier(role)};
{block(loop)}
ALTER DEFAULT PRIVILEGES IN SCHEMA public GRANT SELECT ON TABLES TO {identifier(role)};"""


def table_grants(role: str, table: str) -> str:
    """gcache quotes a table's name, so its case matters."""
    grantee = identifier(role)
    if not (found := TABLE_NAME.fullmatch(table)):
        raise Lacking(f"invalid table {table!r}; expected TABLE or SCHEMA.TABLE")
    schema, name = unquote(found[1] or "public"), unquote(found[2])
    schema, name = identifier(check_name("schema", schema)), identifier(check_name("table", name))
    return f"GRANT USAGE ON SCHEMA {schema} TO {grantee};\nGRANT SELECT ON {schema}.{name} TO {grantee};"


def query_grants(role: str, query: str, key_type: str) -> str:
    """Lets PostgreSQL find the query's tables, as the dependencies of a function. The query is never run."""
    query = QUERY_END.sub("", query.strip())
    if ";" in query:
        # It could end the function and start another statement, which would run with the owner's privileges.
        return block(" BEGIN RAISE WARNING 'a query has a semicolon: grant SELECT on its tables yourself'; END ")
    function = f"""CREATE FUNCTION pg_temp.gcache_query({key_type}[]) RETURNS boolean RETURN EXISTS (
{query}
)"""
    return "-- A temporary function reveals which tables the query reads. It is not called.\n" + block(f"""
DECLARE t record;
BEGIN
  PERFORM set_config('search_path', current_setting('gcache.search_path'), true);
  EXECUTE {literal(function)};
  SET LOCAL search_path = pg_catalog, pg_temp;
  FOR t IN SELECT DISTINCT c.oid::regclass AS name, c.relnamespace::regnamespace AS schema
           FROM pg_depend d JOIN pg_class c ON d.refclassid = 'pg_class'::regclass AND d.refobjid = c.oid
           WHERE d.classid = 'pg_proc'::regclass AND d.objid = 'pg_temp.gcache_query'::regproc LOOP
    EXECUTE format('GRANT USAGE ON SCHEMA %s TO %I', t.schema, {literal(role)});
    EXECUTE format('GRANT SELECT ON %s TO %I', t.name, {literal(role)});
  END LOOP;
  DROP FUNCTION pg_temp.gcache_query;
END """)


def group_grants(role: str, file: str) -> Iterator[str]:
    for name, group in read_groups(file).items():
        table, query, key_type = group.get("table"), group.get("query"), group.get("key_type", "text")
        if isinstance(table, str):
            grants = table_grants(role, table)
        elif isinstance(query, str) and key_type in KEY_TYPES:
            grants = query_grants(role, query, key_type)
        elif isinstance(group.get("learn"), list):
            grants = "-- `gcache setup` grants access to its tables. Name this role in its --role-url."
        elif isinstance(group.get("statements"), dict):
            grants = block(" BEGIN RAISE WARNING 'a group has statements: grant SELECT on its tables yourself'; END ")
        else:
            raise Lacking(f"groups file {file}: group {name!r} needs a table, or a query with a valid key_type")
        yield f"-- Group {json.dumps(name)}\n{grants}"


def role_query(name: str) -> str:
    """One of ROLE_QUERIES as a literal, without its comments. Its parameter is the role's name."""
    lines = (ROLE_QUERIES / f"{name}.sql").read_text().splitlines()
    return literal("\n".join(line for line in lines if not line.lstrip().startswith("--")))


def refuse_conflict(role: str) -> str:
    return "-- Stops if the role exists and owns objects or can write.\n" + block(f"""
DECLARE conflict text;
BEGIN
  EXECUTE {role_query("conflict")}
  INTO conflict USING {literal(role)}::text;
  IF conflict IS NOT NULL THEN
    RAISE EXCEPTION 'nothing was changed, because the role %', conflict;
  END IF;
END """)


def report_access(role: str) -> str:
    """PostgreSQL does not fail a GRANT on a database or schema that this session may not grant."""
    return "-- Reports what the role still cannot read, and what it can write.\n" + block(f"""
DECLARE reader text := {literal(role)}; message text;
BEGIN
  IF NOT has_database_privilege(reader::name, current_database(), 'CONNECT') THEN
    RAISE WARNING '%', format('the role cannot connect; the owner of the database must run: '
                              'GRANT CONNECT ON DATABASE %I TO %I', current_database(), reader);
  END IF;
  FOR message IN
    SELECT DISTINCT format('the role cannot use a schema; its owner must run: GRANT USAGE ON SCHEMA %s TO %I',
                           relnamespace::regnamespace, reader)
    FROM pg_class, aclexplode(relacl) WHERE grantee = quote_ident(reader)::regrole
    AND NOT has_schema_privilege(grantee, relnamespace, 'USAGE')
  LOOP
    RAISE WARNING '%', message;
  END LOOP;
  FOR message IN EXECUTE {role_query("warnings")}
  USING reader LOOP
    RAISE WARNING '%', message;
  END LOOP;
END """)


def reader_sql(values: Mapping[str, str], groups_file: str | None = None, role: str = DEFAULT_ROLE) -> str:
    """A script that creates a read-only role without a password, or brings its grants up to date. Needs no AWS.

    The role can read the tables of `groups_file`, or else the schema public. The script needs CREATEROLE and the
    ownership of those tables, but no superuser. It refuses an existing role that owns objects or can write.
    """
    name = identifier(check_name("role name", role))
    database = values.get("DatabaseName", "")
    place = f"the database {json.dumps(database)}" if database else "your database"
    setup = f"""
BEGIN
  IF NOT EXISTS (SELECT FROM pg_roles WHERE rolname = {literal(role)}) THEN
    CREATE ROLE {name} LOGIN;
    ALTER ROLE {name} SET default_transaction_read_only = on;
  END IF;
  EXECUTE format('GRANT CONNECT ON DATABASE %I TO %I', current_database(), {literal(role)});
END """
    parts = [
        f"-- Run this in {place} as the owner of its tables. The first run also needs CREATEROLE.\n"
        "-- Run it again to grant access to new tables.\nBEGIN;",
        SECURE_SEARCH_PATH,
        refuse_conflict(role),
        block(setup),
        *(group_grants(role, groups_file) if groups_file else [schema_grants(role)]),
        report_access(role),
        "COMMIT;",
        f"-- Then set a password, in psql with: \\password {name}\n"
        f"-- Store it in the secret DatabaseSecretArn as: {json.dumps({'username': role, 'password': '...'})}",
    ]
    return "\n\n".join(parts) + "\n"
