//! What the gateway asks identity providers: about single tokens, and for the keys that they publish. One node fetches them for the cluster: they are a part of the gateway configuration,
//! so all nodes have them, also one that has just started while the provider is down.
//!
//! ```text
//! apply     the asked node fetches the keys of issuers that are new
//! leader    looks every 5 minutes, 10 s after a provider did not answer, and when a node has met a token with an unknown key, but
//!           at most every 10 s;
//!           other keys are another revision of the configuration
//! failure   the keys of before stay
//! ```

mod fetch;

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cluster::fatal::panic_text;
use cluster::replica::{ProposeError, Replica};
use cluster::state::documents::{Lasting, Note};
use cluster::view::View;
use cluster::world::{BootNs, World};
use config::gateway::GatewayConfiguration;
use config::identity::{Issuer, Key, LoginEndpoints};
use config::ids::IssuerName;
use config::web_url::WebUrl;
use futures_util::FutureExt;
use futures_util::future::join_all;
use parking_lot::Mutex;
use ractor::{Actor, ActorCell, ActorProcessingErr, ActorRef, SpawnErr};
use tokio::task::AbortHandle;
use tracing::{error, info, warn};

use crate::auth::jwt::jwks;
use crate::auth::{introspection, login};
use crate::outbound::Caller;

const LOOK_EVERY: Duration = Duration::from_secs(300);
/// Whoever invents keys makes the cluster ask no more often.
const LOOK_EVERY_MIN: Duration = Duration::from_secs(10);
/// How often a change is tried that others have overtaken.
const ATTEMPTS: usize = 5;
const AGAIN_AFTER: Duration = Duration::from_millis(100);

/// Looks after the published keys. Cheap to clone.
#[derive(Clone)]
pub struct Providers {
    caller: Caller,
    replica: Replica,
    looks: Arc<Mutex<BTreeMap<IssuerName, Look>>>,
}

impl std::fmt::Debug for Providers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Providers")
    }
}

/// How this node fared when it last looked which keys a provider publishes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Look {
    /// When the provider answered last. None: never, since this process began.
    pub answered: Option<BootNs>,
    /// Why the last look failed. None: it did not.
    pub problem: Option<String>,
}

impl Providers {
    /// - `folder`: of relative files in the gateway configuration.
    pub fn new(world: World, folder: PathBuf, replica: Replica) -> Self {
        Self { caller: Caller { world, folder }, replica, looks: Arc::default() }
    }

    /// How this node fared with each provider whose keys it looks after. None: it does not lead, and another node looks.
    pub fn looks(&self) -> Option<BTreeMap<IssuerName, Look>> {
        self.replica.view().is_leader.then(|| self.looks.lock().clone())
    }

    /// Starts the actor under `supervisor`.
    ///
    /// # Errors
    /// If the actor cannot be spawned.
    pub async fn start(&self, supervisor: ActorCell) -> Result<ActorCell, SpawnErr> {
        let (actor, _) = Actor::spawn_linked(None, Keeper, self.clone(), supervisor).await?;
        Ok(actor.get_cell())
    }

    /// Fills in the keys that providers publish: those that `view` has, and for new issuers what the provider says now.
    ///
    /// The result may only replace the revision of `view`. A later one may have newer keys, which it would take back.
    ///
    /// # Errors
    /// All issuers whose keys cannot be had, one line each.
    pub async fn fill(&self, view: &View, document: &mut GatewayConfiguration) -> Result<(), String> {
        let filled = join_all(document.issuers.iter_mut().map(|issuer| async {
            // If the cluster knows none, an earlier revision keeps its own until the next look.
            issuer.update_published(view.document.as_ref().map_or(&[], |in_force| &in_force.issuers));
            let lacks_endpoints = issuer.login.is_some() && issuer.published_endpoints.is_none();
            if !issuer.has_published_keys() {
                Publication::default().put_into(issuer);
            } else if issuer.published.is_empty() || lacks_endpoints {
                let fetched = self.fetch(issuer).await;
                fetched.map_err(|why| format!("issuers.{}: {why}", issuer.name))?.put_into(issuer);
            }
            Ok(())
        }));
        let problems: Vec<String> = filled.await.into_iter().filter_map(Result::err).collect();
        if problems.is_empty() { Ok(()) } else { Err(problems.join("\n")) }
    }

    /// The leader looks what all providers publish. Whether all of it is in force.
    async fn look(&self) -> bool {
        let view = self.replica.view();
        let Some(document) = view.document.as_ref().filter(|_| view.is_leader) else { return true };
        let published: Vec<&Issuer> = document.issuers.iter().filter(|it| it.has_published_keys()).collect();
        self.looks.lock().retain(|name, _| published.iter().any(|issuer| issuer.name == *name));
        !join_all(published.into_iter().map(|issuer| self.renew(issuer))).await.contains(&false)
    }

    /// Has the cluster agree on what a provider publishes. Whether that is in force.
    ///
    /// - `issuer`: as it is in force before the provider is asked.
    async fn renew(&self, issuer: &Issuer) -> bool {
        let name = &issuer.name;
        let fetched = self.fetch(issuer).await;
        self.note(name, fetched.as_ref().err());
        let published = match fetched {
            Ok(published) => published,
            Err(why) => {
                warn!(issuer = %name, why, "the provider's keys stay as they were");
                return false;
            }
        };
        for _ in 0..ATTEMPTS {
            let view = self.replica.view();
            let mut next = view.document.as_deref().cloned().unwrap_or_default();
            let held = next.issuers.iter_mut().find(|held| held.has_keys_for(issuer));
            let Some(held) = held.filter(|held| Publication::of(held) != published) else { return true };
            // Another leader has asked meanwhile, and its answer may be the newer one.
            if Publication::of(held) != Publication::of(issuer) {
                return false;
            }
            published.clone().put_into(held);
            let text = view.history.back().and_then(|edition| edition.note.as_ref()?.text.clone());
            let note = Note {
                at: self.caller.world.clock.wall(),
                by: "quorumgate".to_owned(),
                message: format!("{name} publishes other keys"),
                text,
                lasting: Lasting::AsBefore,
            };
            match self.replica.apply_document(Arc::new(next), Some(view.revision), Some(note)).await {
                Ok(applied) => {
                    info!(issuer = %name, revision = applied.revision.0, "the provider has other keys");
                    return true;
                }
                // Somebody else has changed the configuration at the same time.
                Err(ProposeError::Refused(_)) => self.caller.world.clock.sleep(AGAIN_AFTER).await,
                Err(why) => {
                    warn!(issuer = %name, %why, "the provider's new keys are not in force yet");
                    return false;
                }
            }
        }
        false
    }

    fn note(&self, name: &IssuerName, problem: Option<&String>) {
        let mut looks = self.looks.lock();
        let look = looks.entry(name.clone()).or_default();
        look.problem = problem.cloned();
        if problem.is_none() {
            look.answered = Some(self.caller.world.clock.boot());
        }
    }

    async fn fetch(&self, issuer: &Issuer) -> Result<Publication, String> {
        let (url, endpoints) = match &issuer.jwks_url {
            Some(url) if issuer.login.is_none() => (url.clone(), None),
            own => {
                let metadata = self.get(issuer, &jwks::metadata_url(&issuer.issuer)?).await?;
                let (url, endpoints) = jwks::metadata(&metadata, &issuer.issuer)?;
                (own.clone().unwrap_or(url), endpoints)
            }
        };
        if issuer.login.is_some() && endpoints.is_none() {
            return Err("found no `authorization_endpoint` and `token_endpoint` in its metadata, wanted both for `login`".into());
        }
        let (keys, unused) =
            jwks::read(&self.get(issuer, &url).await?).map_err(|why| format!("{url}: {why}"))?;
        for why in unused {
            info!(issuer = %issuer.name, why, "a published key is of no use");
        }
        Ok(Publication { keys, endpoints })
    }

    async fn get(&self, issuer: &Issuer, url: &WebUrl) -> Result<Bytes, String> {
        self.caller.get(url, issuer.ca.as_deref()).await
    }
}

/// What a provider publishes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Publication {
    keys: Vec<Key>,
    endpoints: Option<LoginEndpoints>,
}

impl Publication {
    /// As the cluster has it.
    fn of(issuer: &Issuer) -> Self {
        Self { keys: issuer.published.clone(), endpoints: issuer.published_endpoints.clone() }
    }

    fn put_into(self, issuer: &mut Issuer) {
        (issuer.published, issuer.published_endpoints) = (self.keys, self.endpoints);
    }
}

/// How providers are asked about single tokens.
///
/// - `folder`: of relative files in the gateway configuration.
pub fn introspection(world: World, folder: PathBuf) -> introspection::Ask {
    let caller = Caller { world, folder };
    Box::new(move |provider, token| {
        let caller = caller.clone();
        Box::pin(async move { caller.introspect(&provider, &token).await })
    })
}

/// How providers are asked for the tokens of people who log in.
///
/// - `folder`: as for [`introspection()`].
pub fn tokens(world: World, folder: PathBuf) -> login::Ask {
    let caller = Caller { world, folder };
    Box::new(move |login, form| {
        let caller = caller.clone();
        Box::pin(async move { caller.tokens(&login, form).await })
    })
}

/// Supervises the task that looks.
struct Keeper;

impl Actor for Keeper {
    type Msg = ();
    type State = AbortOnDrop;
    type Arguments = Providers;

    async fn pre_start(
        &self,
        me: ActorRef<()>,
        providers: Providers,
    ) -> Result<AbortOnDrop, ActorProcessingErr> {
        let looking = AssertUnwindSafe(keep_looking(providers)).catch_unwind();
        let task = tokio::spawn(async move {
            if let Err(panic) = looking.await {
                error!(panic = panic_text(&*panic), "looking for published keys panicked");
                me.kill();
            }
        });
        Ok(AbortOnDrop(task.abort_handle()))
    }
}

struct AbortOnDrop(AbortHandle);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

async fn keep_looking(providers: Providers) {
    let clock = &providers.caller.world.clock;
    // Keys may have changed while the cluster was down.
    let mut wait = LOOK_EVERY_MIN;
    loop {
        tokio::select! {
            biased;
            () = providers.replica.keys_wanted() => {}
            () = clock.sleep(wait) => {}
        }
        let are_in_force = providers.look().await;
        clock.sleep(LOOK_EVERY_MIN).await;
        wait = if are_in_force { LOOK_EVERY } else { Duration::ZERO };
    }
}
