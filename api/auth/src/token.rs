//! API tokens. They have the form of a JWT, because the LXD and Incus clients may parse them, but the last part is
//! random, not a signature.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use basalt_model::access::identity::Bearer;
use basalt_model::access::{AccessCommand, AuthGroupName, Credential, Identity, IdentityId, Method, Need};
use basalt_model::keys::parse::parse_expiry;
use basalt_model::{Command, Generation, StateView, Timestamp};
use basalt_port::clock;
use basalt_service::outcome::ObjectResult;
use basalt_service::token::hash_secret;
use basalt_service::{Call, Error, Service, identity};
use basalt_types::login::{ApiToken, ApiTokenPost};
use data_encoding::BASE64URL_NOPAD;
use ipnet::IpNet;
use serde_json::{Value, json};
use uuid::Uuid;

use crate::authenticator::find_or_ask_quorum;
use crate::name::check_name;
use crate::random::random;
use crate::reach;

const ISSUER: &str = "basalt";
/// Default lifetime in seconds, which is also the maximum for callers who are not administrators.
const DEFAULT_LIFETIME_SECS: u64 = 90 * 86_400;
/// Maximum lifetime of a token that expires, in seconds.
const MAX_LIFETIME_SECS: u64 = 36_500 * 86_400;
const MAX_TOKENS_PER_CREATOR: usize = 100;
const MAX_SUBNETS: usize = 64;

/// Creates a token that never has more rights than the caller.
pub async fn create(call: Call, body: ApiTokenPost) -> ObjectResult<ApiToken> {
    check_name(&body.name)?;
    let caller = require_credential_creator(&call)?;
    let groups = resolve_groups(&call, &caller, &body.groups)?;
    let expires_at = resolve_expiry(&call, &body.expiry)?;
    // Tokens created by other tokens count against the original creator, so that the limit cannot be bypassed.
    let original_creator = creator_chain(&call.view, &caller).last();
    let has_same_creator =
        |id: &&IdentityId| id.method == Method::Bearer && creator_chain(&call.view, id).last() == original_creator;
    if !call.caller.has_full_access()
        && call.view.access.identities.keys().filter(has_same_creator).count() >= MAX_TOKENS_PER_CREATOR
    {
        return Err(Error::Refused(format!("you have {MAX_TOKENS_PER_CREATOR} tokens: delete one first")));
    }
    let id = IdentityId::new(Method::Bearer, Uuid::new_v4());
    let json_parts = [json!({"alg": "HS256", "typ": "JWT"}), json!({"iss": ISSUER, "sub": id.id})];
    let [header, claims] = json_parts.map(|part| BASE64URL_NOPAD.encode(part.to_string().as_bytes()));
    let token = format!("{header}.{claims}.{}", BASE64URL_NOPAD.encode(&random::<32>()?));
    let creator = Some(caller.clone()).filter(|caller| caller.method != Method::Unix);
    let bearer = Bearer { hash: hash_secret(&token), expires_at, subnets: parse_subnets(&body.subnets)?, creator };
    let wire_token = ApiToken {
        id: id.id.clone(),
        name: body.name.clone(),
        token,
        groups: groups.iter().map(ToString::to_string).collect(),
        expires_at: clock::to_rfc3339(expires_at),
    };
    let url = format!("/1.0/auth/identities/{id}");
    let created_at = clock::now();
    let generation = Generation(1);
    let credential = Credential::Bearer(bearer);
    let record = Identity { id, name: body.name, groups, disabled: false, created_at, generation, credential };
    call.propose(Command::Access(AccessCommand::AddIdentity(Box::new(record)))).await?;
    call.publish_event("identity-created", url, None);
    // The response has no ETag.
    Ok((wire_token, None))
}

/// Returns the caller if it may create a token or a one-time link. An OpenID Connect access token may not, because
/// the new credential would outlive it.
pub(crate) fn require_credential_creator(call: &Call) -> Result<IdentityId, Error> {
    let caller = call.caller.id().ok_or(Error::NotTrusted)?;
    if caller.method == Method::Oidc && call.caller.principal.login.is_none() {
        return Err(Error::Forbidden("an access token cannot make links or API tokens: log in to the console".into()));
    }
    Ok(caller)
}

/// Returns the groups for a new token. The caller must belong to each named group, or have the right to grant
/// membership in it. If `names` is empty, returns all groups of the caller.
fn resolve_groups(call: &Call, caller: &IdentityId, names: &[String]) -> Result<BTreeSet<AuthGroupName>, Error> {
    let mut groups = call.view.access.groups_of(caller);
    if names.is_empty() && groups.is_empty() {
        return Err(Error::invalid("groups", "a token gets its rights from groups: name at least one"));
    }
    groups.retain(|group| names.is_empty() || names.iter().any(|name| name == group.as_str()));
    let other_names: Vec<String> =
        names.iter().filter(|name| groups.iter().all(|g| g.as_str() != *name)).cloned().collect();
    groups.extend(reach::find_grantable_groups(call, &other_names)?);
    Ok(groups)
}

fn resolve_expiry(call: &Call, text: &str) -> Result<Timestamp, Error> {
    let lifetime_secs = match text {
        "" => Some(DEFAULT_LIFETIME_SECS),
        "never" => None,
        _ => Some(parse_expiry(text).map_err(|why| Error::invalid("expiry", why))?),
    };
    if lifetime_secs.is_some_and(|lifetime_secs| !(1..=MAX_LIFETIME_SECS).contains(&lifetime_secs)) {
        return Err(Error::invalid("expiry", "must be between one second and 100 years, or `never`"));
    }
    if lifetime_secs.is_none_or(|lifetime_secs| lifetime_secs > DEFAULT_LIFETIME_SECS)
        && !call.caller.rights.has_on_server(Need::EditCluster)
    {
        return Err(Error::invalid("expiry", "only an administrator can choose more than 90d"));
    }
    Ok(lifetime_secs.map_or(Timestamp::NEVER, |lifetime_secs| clock::now().plus_secs(lifetime_secs)))
}

fn parse_subnets(texts: &[String]) -> Result<Vec<IpNet>, Error> {
    if texts.len() > MAX_SUBNETS {
        return Err(Error::invalid("subnets", format!("at most {MAX_SUBNETS} are allowed")));
    }
    let parse_subnet = |text: &String| {
        let subnet = text.parse::<IpNet>().or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
        subnet.map_err(|_| Error::invalid("subnets", format!("{text:?} is not a subnet such as 192.0.2.0/24")))
    };
    texts.iter().map(parse_subnet).collect()
}

/// Returns the identity that a token names, if the token claims to be issued by Basalt. Such a token is never sent to
/// an identity provider.
pub fn unverified_subject(token: &str) -> Option<IdentityId> {
    let claims = BASE64URL_NOPAD.decode(token.split('.').nth(1)?.as_bytes()).ok()?;
    let claims: Value = serde_json::from_slice(&claims).ok()?;
    (claims["iss"] == ISSUER).then(|| IdentityId::new(Method::Bearer, claims["sub"].as_str().unwrap_or_default()))
}

/// Returns the caller that a token with this [`unverified_subject`] stands for.
pub async fn identify(
    service: &Service,
    id: &IdentityId,
    token: &str,
    client_address: SocketAddr,
) -> Result<identity::Identity, Error> {
    // If the local view lacks the token, `find_or_ask_quorum` looks again in a view that a quorum has confirmed.
    let hash = find_or_ask_quorum(service, |view| bearer(view, id).map(|bearer| bearer.hash.clone())).await?;
    if hash != Some(hash_secret(token)) {
        return Err(invalid_token_error());
    }
    check_source_address(&service.latest_view(), id, client_address.ip())?;
    // The token may require its creator to be logged in, and that login may have started on another member a moment
    // ago.
    let is_usable = |view: &StateView| (!view.access.awaits_login(id, &**view, clock::now())).then_some(());
    if find_or_ask_quorum(service, is_usable).await?.is_none() {
        return Err(Error::Unauthenticated(
            "this token belongs to a user of the identity provider, and works only while that user is logged in: \
             log in to the console again, or ask an administrator for the token of a local user"
                .into(),
        ));
    }
    let login_session = None;
    Ok(identity::Identity::authenticated(id, login_session, client_address.to_string()))
}

pub fn invalid_token_error() -> Error {
    Error::Unauthenticated("the token has expired, or was disabled or deleted: use a new one".into())
}

/// Returns the stored record of an API token (a bearer token); `None` if `id` is not an API token.
fn bearer<'a>(view: &'a StateView, id: &IdentityId) -> Option<&'a Bearer> {
    match &view.access.identities.get(id)?.credential {
        Credential::Bearer(bearer) => Some(bearer),
        Credential::Tls | Credential::Oidc(_) | Credential::Local(_) => None,
    }
}

/// Returns an identity, followed by its creator, that identity's creator, and so on.
fn creator_chain<'a>(view: &'a StateView, id: &'a IdentityId) -> impl Iterator<Item = &'a IdentityId> {
    std::iter::successors(Some(id), |id| bearer(view, id)?.creator.as_ref())
}

/// Checks that `address` is in the subnets to which a token is limited. The limit also applies to the tokens and logins
/// that were created with that token.
pub(crate) fn check_source_address(view: &StateView, id: &IdentityId, address: IpAddr) -> Result<(), Error> {
    let address = address.to_canonical();
    let allows_address =
        |token: &Bearer| token.subnets.is_empty() || token.subnets.iter().any(|net| net.contains(&address));
    if creator_chain(view, id).filter_map(|id| bearer(view, id)).all(allows_address) {
        return Ok(());
    }
    Err(Error::Forbidden(format!("this token cannot be used from {address}")))
}
