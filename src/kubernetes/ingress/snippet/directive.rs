//! The directives that a snippet may have, and their arguments.

use config::action::{Redirect, Respond};

use super::{Location, SnippetError, syntax};
use crate::ingress::direct_response::{DirectResponse, is_url};
use crate::ingress::variables::NginxString;

/// Each route of the Ingress gets a copy. It has room for a long Content-Security-Policy.
const SNIPPET_BYTES_MAX: usize = 8 << 10;

pub(in crate::ingress) enum Directive {
    /// One argument of `more_set_headers`.
    MoreSetHeader(SnippetHeader),
    AddHeader {
        header: SnippetHeader,
        always: bool,
    },
    ProxySetHeader(SnippetHeader),
    Return(DirectResponse),
    Location(Location),
}

pub(in crate::ingress) struct SnippetHeader {
    /// In lower case.
    pub name: String,
    /// On one line. It may be empty, and may have variables.
    pub value: String,
}

impl Directive {
    pub fn parse_all(snippet: &str) -> Result<Vec<Self>, SnippetError> {
        if snippet.len() > SNIPPET_BYTES_MAX {
            return Err(SnippetError::TooLong);
        }

        let mut directives = Vec::new();
        for statement in syntax::statements(snippet)? {
            let words: Vec<&str> = statement.words.iter().map(String::as_str).collect();
            if let Some(block) = &statement.block {
                directives.extend(Location::parse(&words[1..], block)?.into_iter().map(Self::Location));
            } else if let ["more_set_headers", lines @ ..] = words.as_slice() {
                for &line in lines {
                    let (name, value) = line.split_once(':').unwrap_or((line, ""));
                    directives.push(Self::MoreSetHeader(SnippetHeader::new(name, value)?));
                }
            } else {
                directives.push(Self::parse(&words)?);
            }
        }
        Ok(directives)
    }

    pub(super) fn parse(words: &[&str]) -> Result<Self, SnippetError> {
        match *words {
            ["add_header", name, value] | ["add_header", name, value, "always"] => {
                Ok(Self::AddHeader { header: SnippetHeader::new(name, value)?, always: words.len() == 4 })
            }
            ["proxy_set_header", name, value] => SnippetHeader::new(name, value).map(Self::ProxySetHeader),
            ["return", url] if is_url(url) => parse_return("302", url).map(Self::Return),
            ["return", status] => parse_return(status, "").map(Self::Return),
            ["return", status, text] => parse_return(status, text).map(Self::Return),
            [name @ ("add_header" | "proxy_set_header" | "return"), ..] => {
                Err(SnippetError::Arguments(name.to_owned()))
            }
            [name, ..] => Err(SnippetError::Directive(name.to_owned())),
            [] => Err(SnippetError::Syntax),
        }
    }
}

fn parse_return(status: &str, text: &str) -> Result<DirectResponse, SnippetError> {
    let Some(status) = status.parse::<u16>().ok().filter(|status| Respond::STATUSES.contains(status)) else {
        return Err(SnippetError::Arguments("return".to_owned()));
    };
    if Redirect::STATUSES.contains(&status) && !text.is_empty() {
        return Ok(DirectResponse::Redirect { status, location: NginxString::parse(text)? });
    }
    if text.contains('$') {
        return Err(SnippetError::BodyVariable);
    }

    let body = if Respond::BODILESS.contains(&status) { "" } else { text };
    Ok(DirectResponse::Fixed { status, body: body.to_owned() })
}

impl SnippetHeader {
    fn new(name: &str, value: &str) -> Result<Self, SnippetError> {
        let name = name.trim().to_ascii_lowercase();
        if name.starts_with('-') {
            return Err(SnippetError::Flag(name));
        }
        if name.is_empty() || !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
        {
            return Err(SnippetError::Header(name));
        }

        let lines: Vec<&str> = value.trim().lines().map(str::trim).collect();
        Ok(Self { name, value: lines.join(" ") })
    }

    pub fn is_request_id(&self) -> bool {
        self.name == "x-request-id" && matches!(self.value.as_str(), "$req_id" | "$request_id")
    }

    pub fn has_client_host(&self) -> bool {
        matches!(self.value.as_str(), "$host" | "$http_host" | "$best_http_host" | "$server_name")
    }

    /// Whether the gateway sends this request header anyway, to Services and to an `auth-url`.
    pub fn is_sent_anyway(&self) -> bool {
        let value = self.value.to_ascii_lowercase();
        match (self.name.as_str(), value.as_str()) {
            ("connection", _)
            | ("upgrade", "websocket")
            | ("x-forwarded-for", "$proxy_add_x_forwarded_for")
            | ("x-forwarded-port", "$server_port" | "$pass_port")
            | ("x-forwarded-proto", "$scheme" | "$pass_access_scheme") => true,
            ("x-forwarded-host", _) if self.has_client_host() => true,
            _ => self.is_request_id() || (self.repeats_client() && !self.is_withheld()),
        }
    }

    /// As in `Upgrade $http_upgrade`.
    pub fn repeats_client(&self) -> bool {
        self.value.eq_ignore_ascii_case(&format!("$http_{}", self.name.replace('-', "_")))
    }

    /// Whether the gateway may drop or replace the client's value.
    fn is_withheld(&self) -> bool {
        self.name.contains('_')
            || self.name.starts_with("x-forwarded-")
            || matches!(self.name.as_str(), "forwarded" | "x-real-ip" | "x-request-id" | "x-scheme")
    }
}
