//! Finds out whether a connection string lacks a password, and looks up that of a second role.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use crate::pool::dial::connector::Connector;
use crate::pool::dial::dedicated::Purpose;
use crate::pool::passfile::{self, UserMatch};
use crate::pool::permits::Permits;
use crate::url;
use gcache_runtime::task::boxed;

/// The login timeout per host. The command's own login reports an unreachable server.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Describes the login of `text`, if its server asks for a password that neither `text`, the environment nor the
/// password file has. `user` replaces that of `text`.
pub async fn login_without_password(text: &str, user: Option<&str>) -> Option<String> {
    let mut address = url::resolve(text).ok()?;
    if address.config.get_password().is_some() {
        return None;
    }
    if let Some(user) = user {
        address.config.user(user);
    }
    let connector = Connector::unlogged(&address).ok()?;
    for endpoint in &address.endpoints {
        let permit = Arc::new(Permits::new(1).take().await);
        let login = connector.log_in(address.config.clone(), endpoint, &permit, Purpose::Sql);
        match timeout(TIMEOUT, boxed(login)).await {
            Ok(Ok(session)) => {
                session.close().await;
                return None;
            }
            Ok(Err(error)) if error.is_password_missing() => {
                let user = address.config.get_user().map(str::to_owned);
                let user = user.or_else(|| whoami::username().ok())?;
                return Some(format!("user {user} at {}", endpoint.describe()));
            }
            Ok(Err(_)) | Err(_) => {}
        }
    }
    None
}

/// Where the password of a connection string for a second role is.
pub enum RolePassword {
    /// In the string, unless that is invalid.
    Given,
    /// In the password file.
    Found(String),
    /// Nowhere, for the role of this name.
    Missing(String),
}

/// Looks for the password of a role other than the one that the command logs in as. It ignores `PGPASSWORD`,
/// `PGSERVICE` and the password file's lines for any user, because those have the first role's password.
pub async fn role_password(text: &str) -> RolePassword {
    let address = url::resolve(text).ok().filter(|it| !it.has_own_password());
    let Some((address, user)) = address.as_ref().and_then(|it| Some((it, it.own_user()?))) else {
        return RolePassword::Given;
    };
    match from_passfile(address, UserMatch::Named).await {
        Some(password) => RolePassword::Found(password),
        None => RolePassword::Missing(user.to_owned()),
    }
}

/// Returns `text` with its own password, or with that of the environment or the password file. `None` if there is none.
pub async fn with_stored_password(text: &str) -> Option<String> {
    let address = url::resolve(text).ok()?;
    if address.has_own_password() {
        return Some(text.to_owned());
    }
    let password = match address.config.get_password() {
        Some(password) => String::from_utf8(password.to_vec()).ok()?,
        None => from_passfile(&address, UserMatch::Any).await?,
    };
    Some(url::with_password(text, &password))
}

async fn from_passfile(address: &url::Address, users: UserMatch) -> Option<String> {
    let path = address.passfile.as_ref()?;
    for endpoint in &address.endpoints {
        if let Some(password) = passfile::password(path, &address.config, endpoint, users).await {
            return String::from_utf8(password).ok();
        }
    }
    None
}
