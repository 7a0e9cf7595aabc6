//! Loads the TLS credentials and tokens of processes and commands.

use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;

use nix::unistd::{User, geteuid};

use super::args::{self, Credentials};
use super::failure::Failure;
use super::setup::{name, variable};
use gcache_frontend::{Access, ClientSecurity};
use gcache_runtime::config::{
    RuntimeConfig, TextSource, TlsConfig, TlsMode, TokenList, redact_path,
};
use gcache_runtime::identity::VARIABLE;
use gcache_runtime::security::{
    ClientCredentials, FrontendTls, Identity, Role, Security, SecurityError, TlsService,
    read_token_file,
};
use gcache_runtime::telemetry::complain;

/// The environment variable with the location of the operator bundle.
const BUNDLE_VARIABLE: &str = "GCACHE_TLS_BUNDLE";

/// The environment variable with the location of the frontend bundle, for commands that read values from nodes.
const FRONTEND_VARIABLE: &str = "GCACHE_FRONTEND_TLS_BUNDLE";

/// The environment variable for `tls.bundle`. A command in a node's or frontend's environment falls back to it.
const SETTING_VARIABLE: &str = "GCACHE__TLS__BUNDLE";

/// The environment variable for `tls.mode`.
const MODE_VARIABLE: &str = "GCACHE__TLS__MODE";

/// The environment variable for `node.peer_authentication`.
const PEER_VARIABLE: &str = "GCACHE__NODE__PEER_AUTHENTICATION";

/// The lifetime of an operator's certificate. Only `gcache top` can run for longer, and it renews the certificate.
const OPERATOR_LIFETIME: Duration = Duration::from_secs(24 * 60 * 60);

impl From<SecurityError> for Failure {
    fn from(error: SecurityError) -> Self {
        Self::Usage(error.to_string())
    }
}

/// Loads the mTLS credentials of a node or frontend.
pub(super) fn for_process(config: &RuntimeConfig, role: Role) -> Result<Security, Failure> {
    let identity = Identity::new(&config.cluster.name, role, &name(config));
    let address = config.process.address();
    let security = Security::from_config(&config.tls, identity, address)?
        .checking_clients(role == Role::Node && config.checks_clients(address))
        .checking_servers(config.checks_servers());
    match security.mode() {
        mode if security.authenticates_peers() => {
            tracing::info!(
                tls = mode,
                "the gRPC and Raft ports accept plaintext only from root and this user"
            )
        }
        "off" if config.tls.mode == TlsMode::Off => {
            tracing::warn!(
                "tls.mode is off: anyone who can reach this process's ports can impersonate a cluster process"
            );
        }
        "migrate" => {
            tracing::warn!("tls.mode is migrate: plaintext connections are still accepted")
        }
        mode => tracing::info!(tls = mode, "cluster TLS mode selected"),
    }
    Ok(security)
}

/// How long an ALB may take to stop using an unready target: two health checks five seconds apart, plus propagation.
const ALB_DRAIN_DELAY: Duration = Duration::from_secs(15);

/// The default drain delay. A frontend in an ECS task is assumed to be behind a load balancer.
pub(super) fn drain_delay() -> Duration {
    match std::env::var_os(VARIABLE) {
        Some(_) => ALB_DRAIN_DELAY,
        None => Duration::ZERO,
    }
}

/// The environment variable with the client's token.
const TOKEN_VARIABLE: &str = "GCACHE_TOKEN";

/// Loads the CA certificates and token that a command uses to connect to a frontend.
pub(super) fn for_client(args: &args::ClientArgs) -> Result<ClientCredentials, Failure> {
    let token = match &args.token_file {
        Some(path) => read_client_token(path)?,
        None => std::env::var(TOKEN_VARIABLE).ok().and_then(|value| {
            let list = TokenList::from_variable(&value);
            // A frontend that is configured with a token's digest accepts a token of any format.
            let first_line = value.lines().find(|line| !line.trim().is_empty());
            list.for_client().or(first_line).map(str::to_owned)
        }),
    };
    Ok(ClientCredentials::new(args.ca.clone(), token.as_deref())?.forwarded(args.forwarded))
}

/// Returns the first token in a token file, and prints any warnings to stderr.
fn read_client_token(path: &Path) -> Result<Option<String>, Failure> {
    let list = read_token_file(path).map_err(|error| {
        let path = redact_path(path);
        Failure::Usage(format!("--token-file: cannot read {path}: {error}"))
    })?;
    let token = list.for_client();
    if token.is_some() && list.tokens.is_empty() {
        complain(
            "gcache: warning: --token-file has no line that a frontend would accept in a token file, sending the first that could be a token",
        );
    }
    for warning in &list.warnings {
        complain(&format!("gcache: warning: --token-file: {warning}"));
    }
    if token.is_none() {
        complain("gcache: warning: --token-file contains no token, sending none");
    }
    Ok(token.map(str::to_owned))
}

/// Loads the tokens and TLS certificate of a frontend's client ports.
pub(super) fn for_client_ports(config: &RuntimeConfig) -> Result<ClientSecurity, Failure> {
    let frontend = &config.frontend;
    let access =
        Access::from_config(frontend).map_err(|error| Failure::Usage(error.to_string()))?;
    let files = frontend
        .tls_certificate
        .clone()
        .zip(frontend.tls_key.clone());
    let frontend_tls =
        files.map(|(certificate, key)| FrontendTls::open(TlsService::HTTPS, certificate, key));
    Ok(ClientSecurity {
        access,
        front: frontend_tls.transpose()?,
    })
}

/// Validates the TLS settings of `gcache dev`. It has no mTLS, because cluster traffic stays within one process.
pub(super) fn check_dev(config: &RuntimeConfig) -> Result<(), Failure> {
    let (tls, host) = (&config.tls, config.process.address());
    if tls.bundle.is_some() || tls.certificate.is_some() {
        return Err(Failure::Usage(
            "gcache dev runs in one process and does not use mTLS: tls.* applies only to gcache node and gcache frontend"
                .to_owned(),
        ));
    }
    if config.frontend.tls_certificate.is_some() {
        let reason = "gcache dev does not serve HTTPS: frontend.tls_certificate applies only to gcache frontend";
        if !host.is_loopback() {
            return Err(Failure::Usage(reason.to_owned()));
        }
        tracing::warn!(reason, "ignoring the HTTPS settings");
    }
    let is_local = host.is_loopback() || host.is_unspecified();
    if is_local || tls.mode == TlsMode::Off {
        Ok(())
    } else {
        Err(SecurityError::Plain(host).into())
    }
}

fn bundle_source(text: &str) -> Result<TextSource, Failure> {
    TextSource::read(text).ok_or_else(|| {
        Failure::Usage("invalid TLS bundle location; expected a file or env:NAME".to_owned())
    })
}

/// Loads frontend credentials for a command, because nodes serve values only to frontends. Returns `None` if no bundle
/// is configured.
pub(super) fn for_frontend(
    location: Option<String>,
    cluster: &str,
) -> Result<Option<Security>, Failure> {
    let location = location.or_else(|| variable(FRONTEND_VARIABLE));
    let location = location.filter(|text| !text.is_empty());
    let Some(text) = location else {
        return Ok(None);
    };
    let tls = TlsConfig {
        mode: TlsMode::Auto,
        bundle: Some(bundle_source(&text)?),
        certificate: None,
        key: None,
        ca: None,
        lifetime: OPERATOR_LIFETIME,
    };
    let identity = Identity::new(cluster, Role::Frontend, "loadgen");
    let security = Security::from_certificate(&tls, identity, Ipv4Addr::LOCALHOST.into())?;
    Ok(Some(security))
}

impl Credentials {
    /// Loads the operator's mTLS credentials. Without any, connections use plaintext.
    pub(super) fn open(&self, cluster: &str) -> Result<Security, Failure> {
        let location = match (&self.tls_bundle, &self.tls_certificate) {
            (Some(text), _) => Some(text.clone()),
            (None, Some(_)) => None,
            (None, None) => variable(BUNDLE_VARIABLE).or_else(|| variable(SETTING_VARIABLE)),
        };
        let bundle = location.map(|text| bundle_source(&text));
        // During a migration to TLS, a command in a node's environment uses the node's mode.
        let is_migrating = variable(MODE_VARIABLE).as_deref() == Some(TlsMode::Migrate.word());
        let tls = TlsConfig {
            mode: if is_migrating && bundle.is_some() {
                TlsMode::Migrate
            } else {
                TlsMode::Auto
            },
            bundle: bundle.transpose()?,
            certificate: self.tls_certificate.clone(),
            key: self.tls_key.clone(),
            ca: self.tls_ca.clone(),
            lifetime: OPERATOR_LIFETIME,
        };
        let user = variable("USER").unwrap_or_else(|| "operator".to_owned());
        let identity = Identity::new(cluster, Role::Operator, &user);
        // Without a bundle, the command uses plaintext for any address. Enforcing TLS is up to the nodes.
        let security = Security::from_certificate(&tls, identity, Ipv4Addr::LOCALHOST.into())?;
        // Root administers the nodes of every user.
        Ok(security.checking_servers(!geteuid().is_root() && checks_users()))
    }
}

fn checks_users() -> bool {
    variable(PEER_VARIABLE).as_deref() != Some("never")
}

/// The users to whose local nodes root may send a secret: that of the packaged service, and the caller of `sudo`.
/// `None` unless this is root, and users are checked.
pub(super) fn users_trusted_by_root() -> Option<Vec<u32>> {
    (geteuid().is_root() && checks_users()).then(|| {
        let service = User::from_name("gcache").ok().flatten();
        let caller = variable("SUDO_UID").and_then(|it| it.parse().ok());
        let service = service.map(|it| it.uid.as_raw());
        service.into_iter().chain(caller).collect()
    })
}
