//! Logins to Amazon MSK with IAM, from the client properties of Amazon's library.
//!
//! Each authentication signs anew with the current keys, so nothing here expires.

mod signature;

use std::env;
use std::time::Duration;

use jiff::Timestamp;
use kelda_objects::{AwsIdentity, AwsOptions};

use crate::jaas::Entry;
use crate::login::{self, CLIENT_HANDLER, LOGIN_HANDLER, Login, option_name};
use crate::oauth::SEPARATOR;
use crate::settings::Settings;
use crate::{ClientError, ConfigError, JaasFile, Mechanism};

pub(crate) const MECHANISM: &str = "AWS_MSK_IAM";
pub(crate) const MODULE: &str = "software.amazon.msk.auth.iam.IAMLoginModule";
pub(crate) const OAUTH_HANDLER: &str =
    "software.amazon.msk.auth.iam.IAMOAuthBearerLoginCallbackHandler";
const HANDLER: &str = "software.amazon.msk.auth.iam.IAMClientCallbackHandler";
/// Allows the role of the machine or pod, as a setting of the same meaning does for the bucket.
const ENVIRONMENT: &str = "kelda.aws.environment.credentials";
const REGION: &str = "kelda.aws.region";

/// A login with one of the two mechanisms.
pub(crate) struct Client {
    identity: AwsIdentity,
    /// The property, which precedes the broker's host name.
    region: Option<String>,
    /// The variable, which follows it.
    default_region: Option<String>,
    pub(crate) is_oauth: bool,
}

impl Client {
    pub(crate) fn new(
        is_oauth: bool,
        settings: &Settings,
        file: Option<&JaasFile>,
    ) -> Result<Self, ConfigError> {
        let login = Login::select_with(settings, file, (!is_oauth).then_some(MODULE))?;
        let entry = if is_oauth {
            login::check_login_class(settings, Mechanism::OAuthBearer)?;
            login.entry(Mechanism::OAuthBearer)?
        } else {
            login::login_handler(settings, Mechanism::Plain)?;
            let missing = || login.error(format!("{MECHANISM} needs an entry for {MODULE}"));
            login.entry_of(MODULE).ok_or_else(missing)?
        };
        let (handler, companion) =
            if is_oauth { (OAUTH_HANDLER, LOGIN_HANDLER) } else { (HANDLER, MECHANISM) };
        if let Some(setting) = settings.find(CLIENT_HANDLER).filter(|it| it.value != handler) {
            return Err(setting.error(format!("with this {companion}, remove it or use {handler}")));
        }
        let mut options = options(entry).map_err(|reason| login.error(reason))?;
        options.may_ask = settings.parse(ENVIRONMENT, false)?;
        let variable = |name: &str| env::var(name).ok().filter(|it| !it.trim().is_empty());
        let identity = AwsIdentity::find(&options, &variable);
        let identity =
            identity.map_err(|error| login.error(error.to_string()))?.ok_or_else(|| {
                login.error(format!(
                "no AWS credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or name a \
                 profile with awsProfileName; or set the property {ENVIRONMENT}=true to use the \
                 role of this machine or pod"
            ))
            })?;
        let checked = |name: &str, value: Option<String>| match value {
            Some(it) if !is_region(&it) => {
                Err(ConfigError::new(name, "is not the name of a region"))
            }
            value => Ok(value),
        };
        let default_region = variable("AWS_REGION").or_else(|| variable("AWS_DEFAULT_REGION"));
        Ok(Self {
            identity,
            region: checked(REGION, settings.text(REGION))?,
            // An S3 service of another vendor may have set the variable.
            default_region: default_region.filter(|it| is_region(it)),
            is_oauth,
        })
    }

    /// The client's only message to the broker at `host`. This may ask for a role's keys.
    pub(crate) fn message(&self, host: &str) -> Result<Vec<u8>, ClientError> {
        let region = self.region.as_deref().or_else(|| region_of(host));
        let region = region.or(self.default_region.as_deref()).ok_or_else(|| {
            ClientError::fatal(format!(
                "the broker's host name has no AWS region: set the property {REGION}, or AWS_REGION"
            ))
        })?;
        let keys = self.identity.keys();
        let keys =
            keys.map_err(|error| ClientError { message: error.to_string(), retriable: true })?;
        let message = if self.is_oauth {
            let token = signature::token(&keys, region, Timestamp::now());
            format!("n,,{SEPARATOR}auth=Bearer {token}{SEPARATOR}{SEPARATOR}")
        } else {
            signature::json(&keys, host, region, Timestamp::now())
        };
        Ok(message.into_bytes())
    }
}

/// Uses or refuses each JAAS option.
fn options(entry: &Entry) -> Result<AwsOptions, String> {
    let mut options = AwsOptions::default();
    for (name, value) in entry.prefixed("") {
        let refused = |reason: &str| format!("{} {reason}", option_name(name, "aws"));
        match (name, value) {
            ("awsProfileName", _) => options.profile = Some(value.to_owned()),
            ("awsMaxRetries", _) => {
                options.retries = value.parse().map_err(|_| refused("must be 0 to 255"))?;
            }
            ("awsMaxBackOffTimeMs", _) => {
                let ms: u16 = value.parse().map_err(|_| refused("must be 0 to 65535"))?;
                options.max_backoff = Duration::from_millis(ms.into());
            }
            ("awsDebugCreds" | "awsShouldUseFips", "false") => {}
            ("awsAddDefaultProviders", _) => {
                // A profile never falls back to another identity, and nothing else needs to.
                let has_own =
                    ["awsProfileName", "awsRoleArn"].iter().any(|it| entry.option(it).is_some());
                if value != if has_own { "false" } else { "true" } {
                    return Err(refused("must be false with awsProfileName, and true without it"));
                }
            }
            ("awsMskRegionProvider", _) => {
                return Err(refused(&format!(
                    "names a Java class; set the property {REGION} instead"
                )));
            }
            _ if name.starts_with("awsRole") || name == "awsStsRegion" => {
                return Err(refused(&format!(
                    "is not supported, because Kelda does not call AssumeRole; give the role to this \
                     machine or pod and set the property {ENVIRONMENT}=true, or keep the role's \
                     temporary keys in the profile that awsProfileName names"
                )));
            }
            _ => return Err(refused("is not supported; remove it")),
        }
    }
    Ok(options)
}

/// Such as `us-east-1` or `us-gov-west-1`.
fn is_region(text: &str) -> bool {
    let is_word = |it: &str| !it.is_empty() && it.chars().all(|c| c.is_ascii_lowercase());
    text.rsplit_once('-').is_some_and(|(area, number)| {
        area.contains('-') && area.split('-').all(is_word) && number.parse::<u8>().is_ok()
    })
}

/// The region in one of Amazon's host names. A cluster's name may look like one, but comes earlier.
fn region_of(host: &str) -> Option<&str> {
    let domains = [".amazonaws.com", ".amazonaws.com.cn", ".aws"];
    let own = domains.iter().find_map(|it| host.trim_end_matches('.').strip_suffix(it))?;
    own.rsplit('.').find(|label| is_region(label))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_amazons_host_names_have_a_region() {
        for (host, region) in [
            ("b-1.my-orders-1.x1y2.c2.kafka.eu-west-1.amazonaws.com", Some("eu-west-1")),
            ("boot-x1y2.c3.kafka-serverless.us-gov-west-1.amazonaws.com.", Some("us-gov-west-1")),
            ("b-2.a.b.c3.kafka.cn-north-1.amazonaws.com.cn", Some("cn-north-1")),
            ("my-kafka-1.example.com", None),
            ("127.0.0.1", None),
        ] {
            assert_eq!(region_of(host), region, "{host}");
        }
    }
}
