//! `strandline tokens`: creates, lists, renews and expires delegation tokens.
//!
//! Commands identify a token by its id and look up its HMAC, because an HMAC is a password and must not appear on a
//! command line.

use std::time::Duration;

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use strandline_admin::Admin;
use strandline_admin::delegation_tokens::DelegationToken;
use strandline_common::datetime;
use strandline_common::principal::Principal;
use strandline_common::units;
use strandline_config::ConfigScope;

use super::Failure;
use super::connect::{self, Connect};
use super::output::Output;
use super::table::Table;

#[derive(Debug, Args)]
#[command(
    after_help = "Example: strandline tokens create --renewer User:scheduler --max-lifetime 12h --command-config alice.properties\n         \
                  strandline tokens expire 0ScTPqdPRWOdoWUi-gyuTA --command-config alice.properties"
)]
pub(super) struct Tokens {
    #[command(subcommand)]
    action: Action,
    #[command(flatten)]
    connect: Connect,
    /// Print one JSON object per line
    #[arg(long, global = true)]
    json: bool,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Create and print a token. Clients authenticate over SCRAM with its ID as the username and its HMAC as the
    /// password
    Create {
        /// Additional principal allowed to renew and expire the token, such as User:scheduler (may be repeated)
        #[arg(long = "renewer", value_name = "PRINCIPAL")]
        renewers: Vec<Principal>,
        /// Principal that the token authenticates as [default: the current user]
        #[arg(long, value_name = "PRINCIPAL")]
        owner: Option<Principal>,
        /// Maximum lifetime including renewals, such as 12h or 7d [default: the broker's maximum]
        #[arg(long, value_name = "DURATION", value_parser = duration)]
        max_lifetime: Option<Duration>,
    },
    /// List the tokens that you own or have permission to renew or describe
    List {
        /// Show only tokens that this principal owns or can renew (may be repeated)
        #[arg(long = "owner", value_name = "PRINCIPAL")]
        owners: Vec<Principal>,
        /// Include HMACs in the output. Treat them as passwords
        #[arg(long)]
        hmac: bool,
    },
    /// Renew a token and print its new expiry time
    Renew {
        /// Token ID
        id: String,
        /// Time from now until the token expires, such as 12h [default: the broker's maximum]
        #[arg(long, value_name = "DURATION", value_parser = duration)]
        period: Option<Duration>,
    },
    /// Expire a token immediately or after a delay
    Expire {
        /// Token ID
        id: String,
        /// Time from now until the token expires, such as 15m [default: immediately]
        #[arg(long, value_name = "DURATION", value_parser = duration)]
        after: Option<Duration>,
    },
}

/// Parses a duration such as `12h`.
pub(super) fn duration(text: &str) -> Result<Duration, String> {
    let millis = units::millis(text).ok_or("it must be a duration like 90s, 15m, 12h or 7d")?;
    // The cast saturates if the duration is too large.
    Ok(Duration::from_millis(millis as u64))
}

/// Whether the output includes each token's HMAC, which is its password.
#[derive(Clone, Copy, PartialEq, Eq)]
enum HmacDisplay {
    Show,
    Hide,
}

impl Tokens {
    pub(super) fn run(self) -> Result<(), Failure> {
        let values = self.connect.values(ConfigScope::Admin, &[])?;
        connect::run_admin(&values, async |admin, output| self.act(admin, output).await)
    }

    async fn act(&self, admin: &Admin, output: &mut Output) -> Result<(), Failure> {
        match &self.action {
            Action::Create { renewers, owner, max_lifetime } => {
                let token = admin.create_delegation_token(owner.as_ref(), renewers, *max_lifetime).await?;
                self.show(&[token], HmacDisplay::Show, output)
            }
            Action::List { owners, hmac } => {
                let owners = (!owners.is_empty()).then_some(owners.as_slice());
                let hmac_display = if *hmac { HmacDisplay::Show } else { HmacDisplay::Hide };
                self.show(&admin.describe_delegation_tokens(owners).await?, hmac_display, output)
            }
            Action::Renew { id, period } => {
                let token = find(admin, id).await?;
                let expires_at = admin.renew_delegation_token(&token.hmac, *period).await?;
                self.show(&[DelegationToken { expires_at, ..token }], HmacDisplay::Hide, output)
            }
            Action::Expire { id, after } => {
                let token = find(admin, id).await?;
                let expires_at = admin.expire_delegation_token(&token.hmac, *after).await?;
                match after {
                    Some(_) => self.show(&[DelegationToken { expires_at, ..token }], HmacDisplay::Hide, output),
                    None => Ok(()),
                }
            }
        }
    }

    fn show(&self, tokens: &[DelegationToken], hmac_display: HmacDisplay, output: &mut Output) -> Result<(), Failure> {
        let columns = ["token_id", "owner", "requester", "renewers", "issued", "expires", "renewable_until", "hmac"];
        let count = if hmac_display == HmacDisplay::Show { columns.len() } else { columns.len() - 1 };
        let mut table = Table::new(&columns[..count]);

        for token in tokens {
            let renewers: Vec<String> = token.renewers.iter().map(Principal::to_string).collect();
            let row: [Value; 8] = [
                json!(token.id),
                json!(token.owner.to_string()),
                json!(token.requester.as_ref().map(Principal::to_string)),
                json!(renewers),
                json!(datetime::show(token.issued_at)),
                json!(datetime::show(token.expires_at)),
                json!(datetime::show(token.max_expires_at)),
                json!(token.hmac.reveal()),
            ];
            table.row(row.into_iter().take(count));
        }
        table.write(output, self.json)
    }
}

/// Returns the token with this id, if the client may see it.
async fn find(admin: &Admin, id: &str) -> Result<DelegationToken, Failure> {
    let tokens = admin.describe_delegation_tokens(None).await?;
    let message = || format!("delegation token {id} not found or not visible to this user: see strandline tokens list");
    tokens.into_iter().find(|token| token.id == id).ok_or_else(|| Failure::Message(message()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_requires_a_unit() {
        assert_eq!(duration("12h"), Ok(Duration::from_secs(12 * 3600)));
        assert!(duration("12").unwrap_err().contains("like 90s"));
    }
}
