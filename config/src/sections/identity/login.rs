//! OIDC browser login: the gateway's clients at a provider, and the provider's endpoints.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{SecretSource, secret_source};
use crate::access::parse_scope;
use crate::declare::section;
use crate::ids::{BadName, IssuerName};
use crate::kind::{Kind, Words, any_text, map, text, texts};
use crate::reader::{Diagnostics, Expected, Fields};
use crate::section::{Partial, section};
use crate::web_url::WebUrl;

section! {
    /// Browser login with the OIDC authorization code flow.
    stored pub struct Login checked by check_login {
        /// The gateway's client ID at the provider.
        client_id: String = any_text().required(),
        /// The client secret.
        client_secret: Option<SecretSource> = secret_source().optional("a public client"),
        /// Scopes to request in addition to `openid`. Some providers issue a refresh token only with
        /// `offline_access`.
        scopes: Vec<String> = texts(text(parse_scope), 64).or_empty("none"),
        /// Additional parameters of the authorization request, such as `audience` or `prompt`.
        authorization_parameters: BTreeMap<String, String> =
            map(parse_parameter, any_text(), 16).or_empty("none"),
        /// How client secrets are sent to the token endpoint.
        token_endpoint_auth_method: Option<ClientAuthMethod> = Words(&ClientAuthMethod::ALL)
            .optional("`client_secret_basic`, unless OIDC discovery offers only `client_secret_post`"),
        /// Where browsers log in.
        authorization_endpoint: Option<WebUrl> = text(WebUrl::parse).optional("from OIDC discovery"),
        /// Where the gateway gets tokens.
        token_endpoint: Option<WebUrl> = text(WebUrl::parse).optional("from OIDC discovery"),
        /// Where browsers log out.
        end_session_endpoint: Option<WebUrl> = text(WebUrl::parse).optional("from OIDC discovery"),
        /// Further clients at the same provider, by name. A route selects one with `access.login_client`.
        clients: BTreeMap<String, LoginClient> =
            map(parse_client_name, section(), 16).or_empty("none"),
    }
}

section! {
    /// A further OIDC client. It has its own sessions and its own redirect URI.
    stored pub struct LoginClient {
        /// The client ID at the provider.
        client_id: String = any_text().required(),
        /// The client secret.
        client_secret: Option<SecretSource> = secret_source().optional("a public client"),
        /// Scopes to request in addition to `openid`.
        scopes: Vec<String> = texts(text(parse_scope), 64).or_empty("none"),
        /// Additional parameters of the authorization request.
        authorization_parameters: BTreeMap<String, String> =
            map(parse_parameter, any_text(), 16).or_empty("none"),
    }
}

/// How a confidential client authenticates (OpenID Connect Core, section 9).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ClientAuthMethod {
    /// In the `Authorization` header.
    #[default]
    ClientSecretBasic,
    /// In the request body.
    ClientSecretPost,
}

impl ClientAuthMethod {
    const ALL: [(&'static str, Self); 2] =
        [("client_secret_basic", Self::ClientSecretBasic), ("client_secret_post", Self::ClientSecretPost)];
}

/// A provider's login endpoints.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoginEndpoints {
    pub authorization: WebUrl,
    pub token: WebUrl,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end_session: Option<WebUrl>,
    /// `None`: the default method.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub auth_method: Option<ClientAuthMethod>,
}

impl Login {
    /// Whether a required endpoint is left to OIDC discovery.
    pub fn needs_discovery(&self) -> bool {
        self.authorization_endpoint.is_none() || self.token_endpoint.is_none()
    }

    /// The configured endpoints, completed by the discovered ones. `None`: a required one is missing.
    pub fn endpoints(&self, discovered: Option<&LoginEndpoints>) -> Option<LoginEndpoints> {
        Some(LoginEndpoints {
            authorization: self
                .authorization_endpoint
                .as_ref()
                .or(discovered.map(|it| &it.authorization))?
                .clone(),
            token: self.token_endpoint.as_ref().or(discovered.map(|it| &it.token))?.clone(),
            end_session: self.end_session_endpoint.clone().or_else(|| discovered?.end_session.clone()),
            auth_method: self.token_endpoint_auth_method.or_else(|| discovered?.auth_method),
        })
    }

    /// The default client, which has no name, and the further ones.
    pub fn all_clients(&self) -> impl Iterator<Item = (Option<&str>, LoginClient)> {
        let default = LoginClient {
            client_id: self.client_id.clone(),
            client_secret: self.client_secret.clone(),
            scopes: self.scopes.clone(),
            authorization_parameters: self.authorization_parameters.clone(),
        };
        let further = self.clients.iter().map(|(name, client)| (Some(name.as_str()), client.clone()));
        std::iter::once((None, default)).chain(further)
    }
}

fn check_login(_: &mut Partial<Login>, fields: &Fields<'_>, diagnostics: &mut Diagnostics) {
    if let Some(method) = fields.get("token_endpoint_auth_method")
        && fields.get("client_secret").is_none()
        && fields.get("clients").is_none()
    {
        method.report_key(
            diagnostics,
            "`token_endpoint_auth_method` without `client_secret`",
            "both or neither",
        );
    }
}

/// Client names follow the rule of all names, so they are safe in a path and in a cookie name.
pub(crate) fn parse_client_name(name: &str) -> Result<String, BadName> {
    IssuerName::parse(name).map(String::from)
}

fn parse_parameter(name: &str) -> Result<String, Expected> {
    const RESERVED: [&str; 9] = [
        "client_id",
        "code_challenge",
        "code_challenge_method",
        "nonce",
        "redirect_uri",
        "response_mode",
        "response_type",
        "scope",
        "state",
    ];
    if RESERVED.contains(&name) {
        return Err("a parameter that the gateway does not control itself".into());
    }
    crate::http::parse_parameter_name(name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gateway::{self, GatewayConfiguration};

    fn parse(issuer: &str, access: &str) -> Option<GatewayConfiguration> {
        let text = format!(
            "upstreams: {{}}\n\
             issuers: {{main: {{issuer: \"https://id.example\", audiences: [web], {issuer}}}}}\n\
             routes: [{{name: r, match: {{path: /}}, respond: {{status: 204}}, \
             access: {{issuers: [main], {access}}}}}]"
        );
        gateway::parse(&text).ok().map(|checked| checked.value)
    }

    #[test]
    fn configured_endpoints_override_discovered_ones() {
        let url = |path| WebUrl::parse(&format!("https://id.example/{path}")).expect("a URL");
        let issuer = "login: {client_id: web, token_endpoint: \"https://id.example/internal\"}";
        let login = parse(issuer, "login: true").expect("valid").issuers.remove(0).login.expect("a login");
        let discovered = LoginEndpoints {
            authorization: url("authorize"),
            token: url("token"),
            end_session: Some(url("logout")),
            auth_method: Some(ClientAuthMethod::ClientSecretPost),
        };
        let expected = LoginEndpoints { token: url("internal"), ..discovered.clone() };
        assert_eq!(login.endpoints(Some(&discovered)), Some(expected));
        assert_eq!(login.endpoints(None), None);
    }

    #[test]
    fn settings_that_cannot_work_are_rejected() {
        let clients = "login: {client_id: web, clients: {admin: {client_id: admin}}}";
        assert!(parse(clients, "login: true, login_client: admin").is_some());
        for (issuer, access) in [
            (clients, "login: true, login_client: other"),
            (clients, "login_client: admin"),
            (clients, "login: true, session_token: access_token"),
            ("login: {client_id: web, authorization_parameters: {state: x}}", "login: true"),
            ("login: {client_id: web, token_endpoint_auth_method: client_secret_post}", "login: true"),
        ] {
            assert!(parse(issuer, access).is_none(), "{issuer}; {access}");
        }
    }

    #[test]
    fn a_login_client_needs_no_secret_and_need_not_be_an_audience() {
        for issuer in ["login: {client_id: web}", "login: {client_id: other, client_secret: {env: S}}"] {
            assert!(parse(issuer, "login: true").is_some(), "{issuer}");
        }
    }
}
