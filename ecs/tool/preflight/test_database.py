"""Tests of the database's CA file, the replicas' URLs, and the reader's SQL on a real PostgreSQL."""

import pathlib
import ssl
import sys
import tempfile
import unittest
from unittest import mock

from .. import database, stacks
from ..aws import Lacking
from ..tests.fake import FakeAws

sys.path.append(str(stacks.ECS.parent))

from testkit import Postgres, Supervisor, run

SECRET = "gcache/prod/database-ca"
VALUES = {"DatabaseEndpoint": "db", "DatabasePort": "5433", "DatabaseName": "shop", "DatabaseReplicaEndpoints": "a,b:1"}
ROOT = database.certificates_in(database.RDS_BUNDLE.read_text())[0]
PEM = ssl.DER_cert_to_PEM_cert(ROOT)


# The owner is like RDS's master user: no superuser, and not the owner of every table.
SCHEMA = """
CREATE ROLE owner LOGIN CREATEROLE;
ALTER DATABASE postgres OWNER TO owner;
REVOKE CONNECT ON DATABASE postgres FROM PUBLIC;
CREATE TABLE foreign_table (id int);
SET ROLE owner;
CREATE SCHEMA "Sales";
CREATE TABLE "order" (id int);
CREATE TABLE private (id int);
CREATE TABLE "Sales"."Items" (id int);
CREATE TABLE "Sales"."it's $$ odd" (id int);
CREATE TABLE "Sales"."a.""b" (id int);
CREATE TABLE "Sales".noted (id int);
CREATE VIEW shown AS SELECT id FROM private;
"""

GROUPS = """
[groups.orders]
table = "order"
[groups."items\\nDROP TABLE private;"]
table = "Sales.Items"
[groups.quoted]
table = 'Sales."a.""b"'
[groups.noted]
query = 'SELECT id, id FROM "Sales".noted; -- a note'
[groups.joined]
query = '''SELECT id, '$$ :x \\' FROM shown JOIN "Sales"."it's $$ odd" USING (id) WHERE id = ANY($1) -- end;'''
key_type = "integer"
[groups.app]
learn = ["public.private"]
[groups.two_statements]
query = "SELECT 1); DROP TABLE private; SELECT (1"
"""


class Ca(unittest.TestCase):
    def setUp(self):
        self.fake = self.enterContext(FakeAws())
        self.fake.account.put_secret(SECRET, "generated")
        self.file = self.fake.folder / "ca.pem"
        self.values = {**VALUES, "DatabaseCaFile": str(self.file)}

    def read(self, content):
        self.file.write_bytes(content if isinstance(content, bytes) else content.encode())
        return database.read_ca(self.values, "eu-central-1")

    def test_formats(self):
        for content in (PEM, ROOT, PEM * 2, f"subject=é\n{PEM}".replace("\n", "\r\n"), PEM.encode("utf-16")):
            self.assertEqual(self.read(content), PEM)

    def test_unusable_files(self):
        key = "-----BEGIN EC PRIVATE KEY-----\nAAAA\n-----END EC PRIVATE KEY-----\n"
        for content in ("", "<html>", PEM + PEM[:300], PEM[:200] + PEM[265:], ROOT[:100], PEM + key):
            with self.assertRaisesRegex(Lacking, "damaged|private key"):
                self.read(content)

    def test_the_global_bundle_is_reduced_to_the_regions_in_use(self):
        self.values["DatabaseEndpoint"] = "a.b.us-west-2.rds.amazonaws.com"
        kept = database.certificates_in(self.read(database.RDS_BUNDLE.read_bytes()))
        counts = [sum(database.is_rds_root(each, region) for each in kept) for region in ("eu-central-1", "us-west-2")]
        self.assertEqual((counts, len(kept)), ([3, 3], 6))
        self.assertEqual([database.bundle_covers(each) for each in ("il-central-1", "us-west")], [True, False])

    def test_it_is_stored_once_and_stays_in_use(self):
        self.read(PEM)
        planned = database.prepare("prod", self.values, dry_run=True)
        self.assertEqual(self.fake.mutations(), [])
        self.assertEqual([database.prepare("prod", self.values) for _ in range(2)], [planned] * 2)
        self.assertEqual((self.fake.account.secret(SECRET), len(self.fake.mutations())), (PEM, 1))
        options = "/shop?sslmode=verify-full&sslrootcert=env:GCACHE_DATABASE_CA"
        self.assertEqual(planned["ReplicaUrls"], f"postgres://a:5433{options} postgres://b:1{options}")
        with mock.patch.object(stacks, "held", return_value=planned):
            self.assertEqual(database.prepare("prod", VALUES), planned)
            self.assertEqual(database.prepare("prod", VALUES | {"DatabaseCaFile": ""})["OwnDatabaseCa"], "false")

    def test_replica_urls(self):
        self.assertNotIn(
            "sslrootcert", database.prepare("prod", VALUES | {"DatabaseSslMode": "require"})["ReplicaUrls"]
        )
        self.read(PEM)
        with mock.patch.object(stacks, "outputs", return_value={"Replicas": f"a?sslrootcert={database.IMAGE_CA}"}):
            urls = database.prepare("prod", {"DatabaseCaFile": str(self.file)})["ReplicaUrls"]
        self.assertEqual(urls, f"a?sslrootcert={database.OWN_CA}")


class ReaderSql(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.server = Postgres(cls.enterClassContext(Supervisor())).start()
        cls.psql(SCHEMA)

    @classmethod
    def psql(cls, script):
        done = run(*cls.server.psql(), input=script)
        return done.stdout + done.stderr

    def apply(self, role, groups=None):
        """Runs the script twice as the owner, and returns its warnings."""
        return self.psql("SET SESSION AUTHORIZATION owner;\n" + database.reader_sql(VALUES, groups, role) * 2)

    def readable(self, role):
        name = database.literal(role)
        rights = self.psql(f"""
            SELECT rolcanlogin, rolpassword IS NULL, has_database_privilege(oid, 'postgres', 'CONNECT'),
                   NOT (rolsuper OR rolcreaterole OR rolcreatedb OR rolreplication OR rolbypassrls),
                   NOT EXISTS (SELECT FROM pg_class c, aclexplode(relacl)
                               WHERE grantee = a.oid AND privilege_type <> 'SELECT')
            FROM pg_authid a WHERE rolname = {name}""")
        self.assertEqual(rights, "t|t|t|t|t\n")
        return self.psql(f"""
            SELECT relname FROM pg_class WHERE relowner = 'owner'::regrole
            AND has_table_privilege({name}, oid, 'SELECT') AND has_schema_privilege({name}, relnamespace, 'USAGE')
            ORDER BY 1""").splitlines()

    def test_the_schema(self):
        role = "a \"b\" 'c' $$ \\ %s $"
        self.assertIn("skipped public.foreign_table", self.apply(role))
        self.psql("SET ROLE owner; CREATE TABLE later (id int)")
        self.assertEqual(self.readable(role), ["later", "order", "private", "shown"])

    def test_only_the_tables_of_the_groups(self):
        file = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()), "groups.toml")
        file.write_text(GROUPS)
        self.assertIn("a query has a semicolon", self.apply("reader", str(file)))
        self.assertEqual(self.readable("reader"), ["Items", 'a."b', "it's $$ odd", "noted", "order", "shown"])
        self.psql("SELECT FROM private")

    def test_a_role_that_can_write_is_refused(self):
        self.psql("""CREATE ROLE app LOGIN; GRANT DELETE ON foreign_table TO app;
                     CREATE ROLE migrations; CREATE SCHEMA staging AUTHORIZATION migrations""")
        for role, reason in (
            ("app", "has the DELETE privilege on public.foreign_table"),
            ("migrations", "owns schema staging"),
            ("owner", "is the role that this session is connected as"),
        ):
            with self.assertRaisesRegex(ChildProcessError, f"nothing was changed, because the role {reason}"):
                self.apply(role)
        self.assertEqual(self.psql("SELECT has_table_privilege('app', 'private', 'SELECT')"), "f\n")

    def test_missing_access_is_reported(self):
        self.psql("""CREATE DATABASE other; REVOKE CONNECT ON DATABASE other FROM PUBLIC;
                     CREATE ROLE guest CREATEROLE; GRANT CONNECT ON DATABASE other TO guest""")
        said = self.psql(f"""\\connect other
            REVOKE ALL ON SCHEMA public FROM PUBLIC; GRANT ALL ON SCHEMA public TO guest;
            CREATE TABLE lent (id int); GRANT SELECT ON lent TO guest;
            SET SESSION AUTHORIZATION guest;
            CREATE TABLE tenants (id int); ALTER TABLE tenants ENABLE ROW LEVEL SECURITY;
            {database.reader_sql(VALUES, None, "limited")}""")
        self.assertIn("must run: GRANT CONNECT ON DATABASE other TO limited", said)
        self.assertIn("must run: GRANT USAGE ON SCHEMA public TO limited", said)
        self.assertIn("skipped public.lent", said)
        said = self.psql(f"""\\connect other
            GRANT USAGE ON SCHEMA public TO limited;
            SET SESSION AUTHORIZATION guest;
            {database.reader_sql(VALUES, None, "limited")}""")
        self.assertIn("row-level security applies to public.tenants: ", said)

    def test_a_superuser_runs_no_code_of_the_owner(self) -> None:
        file = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()), "groups.toml")
        file.write_text("[groups.items]\nquery = 'SELECT id, id FROM items'\nkey_type = 'integer'")
        body = "LANGUAGE plpgsql AS $$ BEGIN RAISE 'the code of the owner ran'; END $$"
        self.psql(f"""CREATE DATABASE shadowed OWNER owner;
            \\connect shadowed
            SET SESSION AUTHORIZATION owner;
            ALTER DATABASE shadowed SET search_path = sales, pg_catalog;
            CREATE SCHEMA sales; CREATE TABLE sales.items (id int);
            CREATE FUNCTION sales.equal(oid, regclass) RETURNS boolean {body};
            CREATE OPERATOR sales.= (LEFTARG = oid, RIGHTARG = regclass, FUNCTION = sales.equal);
            CREATE FUNCTION sales.current_database() RETURNS name {body};
            CREATE FUNCTION sales.current_setting(text) RETURNS text {body};
            CREATE FUNCTION sales.set_config(text, text, boolean) RETURNS text {body};""")
        scripts = [database.reader_sql(VALUES, groups, "shadowed") for groups in (None, str(file))]
        check = "SELECT has_table_privilege('shadowed', 'sales.items', 'SELECT'); SHOW search_path"
        self.assertEqual(self.psql("\n".join(["\\connect shadowed", *scripts, check])), "t\nsales, pg_catalog\n")

    def test_invalid_role_names(self):
        for role in ("", "a" * 64, "a\nDROP TABLE private;"):
            self.assertRaisesRegex(Lacking, "invalid role name", database.reader_sql, VALUES, None, role)
