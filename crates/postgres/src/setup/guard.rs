//! The guard: event triggers that keep migrations from failing writes, and that announce them to the reader. Pure.

use crate::publication::record::MARKER;
use crate::publication::server::GUARD_VERSION;
use crate::publication::unwritable::TABLES;
use crate::schema::quote::{identifier, ignoring, literal};
use gcache_core::changes::pgoutput::{ALL_OBJECTS, MAX_ANNOUNCED_OBJECTS, MIGRATION_PREFIX};

/// What the user has asked for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum GuardChoice {
    /// A guard that dumps omit, unless an earlier setup has waived it.
    #[default]
    Default,
    /// A guard, even if dumps then include it.
    Required,
    /// No guard.
    Waived,
}

impl GuardChoice {
    /// Whether the database is to have a guard, given the `recorded` answer of earlier setups.
    pub fn is_wanted(self, recorded: Option<bool>) -> bool {
        match self {
            Self::Default => recorded.unwrap_or(true),
            Self::Required => true,
            Self::Waived => false,
        }
    }
}

/// The guard of a publication.
pub(crate) struct Guard<'a>(pub(crate) &'a str);

impl Guard<'_> {
    /// The name of its main event trigger, and of its function's schema.
    pub(crate) fn name(&self) -> String {
        format!("{}_guard", self.0)
    }

    /// The names of that trigger, and of those for `DROP TABLE` and for the start of `ALTER TABLE`. A prefix survives the
    /// truncation of a long name.
    fn trigger_names(&self) -> [String; 3] {
        ["", "drop_", "start_"].map(|prefix| format!("{prefix}{}", self.name()))
    }

    /// Its objects, each before those that it depends on.
    fn objects(&self) -> [(&'static str, String); 5] {
        let [name, on_drop, on_start] = self.trigger_names().map(|it| identifier(&it));
        [
            ("EVENT TRIGGER", on_start),
            ("EVENT TRIGGER", on_drop),
            ("EVENT TRIGGER", name.clone()),
            ("FUNCTION", format!("{name}.unpublish()")),
            ("SCHEMA", name),
        ]
    }

    /// An SQL condition that holds if the guard is current.
    fn is_current(&self) -> String {
        format!(
            "(SELECT pg_catalog.count(*) FROM pg_catalog.pg_event_trigger JOIN pg_catalog.pg_proc p \
             ON p.oid OPERATOR(pg_catalog.=) evtfoid WHERE evtname OPERATOR(pg_catalog.=) ANY (ARRAY[{}]::pg_catalog.name[]) \
             AND evtenabled OPERATOR(pg_catalog.=) 'A' AND prosrc OPERATOR(pg_catalog.~) '{GUARD_VERSION}') OPERATOR(pg_catalog.=) 3",
            self.trigger_names().map(|it| literal(&it)).join(", ")
        )
    }

    /// A statement that stops its block unless the guard exists, because psql continues after an error.
    pub(crate) fn check(&self) -> String {
        format!(
            "IF NOT EXISTS (SELECT FROM pg_catalog.pg_event_trigger WHERE evtname OPERATOR(pg_catalog.=) {}) THEN \
             RAISE 'the guard is missing: see the first error'; END IF;",
            literal(&self.name())
        )
    }

    /// The rest of a block that creates or replaces the guard. It needs no privilege if the guard is current.
    ///
    /// `pg_dump` omits the members of the extension `plpgsql`. Only a superuser could restore the guard, so it would
    /// otherwise break the restores of the database's owner.
    pub(crate) fn create(&self, choice: GuardChoice) -> Vec<String> {
        let [name, on_drop, on_start] = self.trigger_names().map(|it| identifier(&it));
        let body = include_str!("guard.sql")
            .replace("$TABLES", TABLES)
            .replace("$VERSION", GUARD_VERSION)
            .replace("$PREFIX", &literal(MIGRATION_PREFIX))
            .replace("$ALL", &ALL_OBJECTS.to_string())
            .replace("$LIMIT", &MAX_ANNOUNCED_OBJECTS.to_string())
            .replace("$MARKER", MARKER)
            .replace("$1", &literal(self.0));
        let mut statements = vec![format!("IF {} THEN RETURN; END IF;", self.is_current())];
        // Another role may own a schema of that name, so it is never reused.
        statements.extend(self.remove());
        statements.extend([
            format!("CREATE SCHEMA {name};"),
            format!(
                "CREATE FUNCTION {name}.unpublish() RETURNS pg_catalog.event_trigger LANGUAGE plpgsql SECURITY DEFINER \
                 SET search_path = pg_catalog, pg_temp SET jit = off AS $guard$\n{body}$guard$;"
            ),
            format!("CREATE EVENT TRIGGER {name} ON ddl_command_end EXECUTE FUNCTION {name}.unpublish();"),
            format!("ALTER EVENT TRIGGER {name} ENABLE ALWAYS;"),
            format!(
                "CREATE EVENT TRIGGER {on_drop} ON sql_drop WHEN TAG IN ('DROP TABLE') EXECUTE FUNCTION {name}.unpublish();"
            ),
            format!("ALTER EVENT TRIGGER {on_drop} ENABLE ALWAYS;"),
            format!(
                "CREATE EVENT TRIGGER {on_start} ON ddl_command_start WHEN TAG IN ('ALTER TABLE') EXECUTE FUNCTION {name}.unpublish();"
            ),
            format!("ALTER EVENT TRIGGER {on_start} ENABLE ALWAYS;"),
            "BEGIN".to_owned(),
        ]);
        let members = self.objects();
        statements.extend(
            members.map(|(kind, name)| format!("  ALTER EXTENSION plpgsql ADD {kind} {name};")),
        );
        let refused = if choice == GuardChoice::Required {
            "RAISE WARNING 'dumps include the guard, and only an administrator can restore it';"
        } else {
            "RAISE 'this role cannot keep the guard out of dumps, so the owner could not restore them. Pass --guard to \
             accept that, or --no-guard to accept that a migration can make writes fail or leave wrong rows cached';"
        };
        statements.push(format!(
            "EXCEPTION WHEN insufficient_privilege THEN {refused} END;"
        ));
        statements.push(
            "EXCEPTION WHEN insufficient_privilege THEN RAISE 'cannot install the guard: %. It needs a superuser, or a role \
             of your provider that may create event triggers. With --no-guard, gcache works without it, but a migration \
             can then make writes fail or leave wrong rows cached', SQLERRM;"
                .to_owned(),
        );
        statements
    }

    /// The statements of a block that drops what exists of the guard.
    pub(crate) fn remove(&self) -> Vec<String> {
        const NO_MEMBER: &str = "syntax_error_or_access_rule_violation OR invalid_schema_name OR object_not_in_prerequisite_state";
        let objects = self.objects();
        let released = objects.iter().map(|(kind, name)| {
            ignoring(
                NO_MEMBER,
                &format!("ALTER EXTENSION plpgsql DROP {kind} {name};"),
            )
        });
        let dropped = objects
            .iter()
            .map(|(kind, name)| format!("DROP {kind} IF EXISTS {name};"));
        let quiet = "SET LOCAL client_min_messages = warning;".to_owned();
        [quiet].into_iter().chain(released).chain(dropped).collect()
    }
}
