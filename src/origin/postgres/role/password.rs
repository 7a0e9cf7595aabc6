//! Finds out whether a connection string lacks a password, and looks up that of a second role.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use crate::origin::postgres::pool::dial::connector::Connector;
use crate::origin::postgres::pool::dial::dedicated::Purpose;
use crate::origin::postgres::pool::passfile::{self, UserMatch};
use crate::origin::postgres::pool::permits::Permits;
use crate::origin::postgres::url;
use crate::task::boxed;

/// The login timeout per host. The command's own login reports an unreachable server.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Describes the login of `text`, if its server asks for a password that neither `text`, the environment nor the
/// password file has. `user` replaces that of `text`.
pub(crate) async fn login_without_password(text: &str, user: Option<&str>) -> Option<String> {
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
pub(crate) enum RolePassword {
    /// In the string, unless that is invalid.
    Given,
    /// In the password file.
    Found(String),
    /// Nowhere, for the role of this name.
    Missing(String),
}

/// Looks for the password of a role other than the one that the command logs in as. It ignores `PGPASSWORD`,
/// `PGSERVICE` and the password file's lines for any user, because those have the first role's password.
pub(crate) async fn role_password(text: &str) -> RolePassword {
    let address = url::resolve(text).ok().filter(|it| !it.has_own_password());
    let Some((address, user)) = address.as_ref().and_then(|it| Some((it, it.own_user()?))) else {
        return RolePassword::Given;
    };
    for endpoint in &address.endpoints {
        if let Some(path) = &address.passfile
            && let Some(password) =
                passfile::password(path, &address.config, endpoint, UserMatch::Named).await
            && let Ok(password) = String::from_utf8(password)
        {
            return RolePassword::Found(password);
        }
    }
    RolePassword::Missing(user.to_owned())
}
