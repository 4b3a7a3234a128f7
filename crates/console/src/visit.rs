//! `Visit`: one request of a signed-in user, which handlers take as an axum extractor.
//!
//! It identifies the user, parses the query, and calls this replica's API in the user's name. If
//! that fails, a `Refusal` redirects to the login or shows an error page.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use axum::extract::{ConnectInfo, FromRequestParts};
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::http::uri::PathAndQuery;
use axum::response::{IntoResponse, Redirect, Response};
use evermint_core::id::Workspace;
use evermint_core::port::StateView;
use evermint_core::suggestion::Target;
use evermint_gateway::{Caller, LocalChannel, LocalClient, LocalLogin};
use evermint_proto::reason::Reason;
use evermint_proto::{Method, v1};
use evermint_report::page::{Cell, Page, Style, Tone};
use tonic::client::Grpc;
use tonic::{Code, Request, Status};
use tonic_prost::ProstCodec;

use crate::html::sheet::Sheet;
use crate::html::{Frame, Section, html, link, link_in};
use crate::site::{Scheme, Site, openid};

/// The page size for lists that the console reads completely.
pub(crate) const LIST_PAGE: u32 = 1_000;

/// The user, and the page that the user asks for.
#[derive(Clone)]
pub(crate) struct Visit {
    pub(crate) site: Site,
    pub(crate) view: Arc<dyn StateView>,
    pub(crate) caller: Caller,
    /// The workspace of the query, or the default one.
    pub(crate) workspace: Workspace,
    pub(crate) path: String,
    query: BTreeMap<String, String>,
    /// The URL of the console, without a path.
    pub(crate) origin: String,
    /// The words of the search, in lower case.
    words: Vec<String>,
    api: LocalChannel,
}

impl FromRequestParts<Site> for Visit {
    type Rejection = Refusal;

    async fn from_request_parts(request: &mut Parts, site: &Site) -> Result<Self, Refusal> {
        Self::new(request, site).await
    }
}

impl Visit {
    pub(crate) async fn new(request: &Parts, site: &Site) -> Result<Self, Refusal> {
        let address = request.extensions.get::<ConnectInfo<SocketAddr>>();
        let unknown = || Status::internal("the address of the browser is unknown");
        let client = LocalClient {
            address: address.ok_or_else(unknown)?.0,
            login: site.sessions.login(&request.headers),
        };
        let replica = site.replica()?;
        let caller = match replica.api.identify(&client).await {
            Ok(Caller::Anyone) if site.scheme == Scheme::Https => {
                let problem = "this replica has authentication disabled, so its console is \
                 available on localhost only";
                return Err(Status::permission_denied(problem).into());
            }
            Ok(caller) => caller,
            Err(status) if status.code() == Code::Unauthenticated => {
                let page = match client.login {
                    // The provider usually still has the user's session, and redirects the browser
                    // back at once.
                    Some(LocalLogin::User(_)) => openid::START,
                    Some(LocalLogin::Header(_)) | None => "/login",
                };
                let to = request.uri.path_and_query().map_or("/", |to| to.as_str());
                return Err(Refusal::Login(page, to.to_owned()));
            }
            Err(status) => return Err(status.into()),
        };

        let query = request.uri.query().unwrap_or_default().as_bytes();
        let query: BTreeMap<_, _> = url::form_urlencoded::parse(query).into_owned().collect();
        let workspace = match query.get("workspace").map_or("", |name| name.trim()) {
            "" => Workspace::default_workspace(),
            name => name
                .parse()
                .map_err(|error| Status::invalid_argument(format!("workspace: {error}")))?,
        };

        let search = query.get("q").map_or("", String::as_str);

        Ok(Self {
            words: search.split_whitespace().map(str::to_lowercase).collect(),
            site: Arc::clone(site),
            view: Arc::clone(&replica.view),
            caller,
            workspace,
            path: request.uri.path().to_owned(),
            query,
            origin: site.scheme.origin(&request.headers),
            api: replica.api.connect(client)?,
        })
    }

    /// The same page in another workspace.
    pub(crate) fn in_workspace(mut self, workspace: Workspace) -> Self {
        self.query
            .insert("workspace".to_owned(), workspace.to_string());
        self.workspace = workspace;
        self
    }

    /// Calls the API as the user.
    pub(crate) async fn call<M: Method>(&self, request: M) -> Result<M::Response, Status> {
        call(self.api.clone(), request)
            .await
            .map_err(|status| self.complete_error(&status))
    }

    /// Fetches all pages of a list. `request` gets the token of a page, and `next` finds that of the
    /// next one.
    pub(crate) async fn pages<M: Method>(
        &self,
        request: impl Fn(String) -> M,
        next: fn(&M::Response) -> &str,
    ) -> Result<Vec<M::Response>, Status> {
        let (mut pages, mut token) = (Vec::new(), String::new());
        loop {
            let page = self.call(request(token)).await?;
            token = next(&page).to_owned();
            pages.push(page);
            if token.is_empty() {
                return Ok(pages);
            }
        }
    }

    fn complete_error(&self, status: &Status) -> Status {
        if Reason::from_status(status).is_some_and(Reason::quotes_issuer) {
            return status.clone();
        }
        Status::with_details_and_metadata(
            status.code(),
            self.target().complete(status.message()),
            status.details().to_vec().into(),
            status.metadata().clone(),
        )
    }

    /// Whether the user may call the method of the request `M` in the workspace of the page.
    pub(crate) fn may<M: Method>(&self) -> bool {
        self.caller.may(M::PATH, Some(&self.workspace))
    }

    pub(crate) fn may_audit(&self) -> bool {
        self.caller.may(v1::ListAuditRequest::PATH, None)
    }

    /// The link to a page that sends the request `M`, in a workspace where the user may do that;
    /// the default one if possible.
    pub(crate) fn link_for<M: Method>(&self, path: &str) -> Option<String> {
        let (allowed, default) = (
            Workspaces::for_method::<M>(&self.caller),
            Workspace::default_workspace(),
        );
        let workspace = if allowed.contains(&default) {
            &default
        } else {
            allowed.0.first()?.as_ref()?
        };
        Some(link_in(workspace.as_str(), path, &[]))
    }

    /// The target of the commands that a page suggests. The user's contexts are unknown here, so it
    /// has the addresses that the replicas advertise.
    pub(crate) fn target(&self) -> Target {
        let state = self.view.state();
        let addresses = state.replicas.values().map(|r| r.api_address.clone());
        Target {
            workspace: Some(self.workspace.to_string()),
            gateways: addresses.filter(|url| !url.is_empty()).collect(),
            ..Target::default()
        }
    }

    /// A parameter of the query; empty if it is missing.
    pub(crate) fn param(&self, name: &str) -> &str {
        self.query.get(name).map_or("", String::as_str)
    }

    /// The link to a page about the workspace of this one.
    pub(crate) fn link(&self, path: &str, query: &[(&str, &str)]) -> String {
        link_in(self.workspace.as_str(), path, query)
    }

    /// The link to the page of an object of this workspace, such as `/client?client=NAME`.
    pub(crate) fn page_of(&self, kind: &str, name: &str) -> String {
        self.link(&format!("/{kind}"), &[(kind, name)])
    }

    /// The link to another page about the object of this one.
    pub(crate) fn related(&self, path: &str) -> String {
        let names = match self.kind() {
            "connection" => &["connector", "user"][..],
            "credential" | "rotate" => &["provider", "key"],
            kind => &[kind],
        };
        self.link(
            path,
            &Vec::from_iter(names.iter().map(|name| (*name, self.param(name)))),
        )
    }

    /// The link to the page of the object that this page is about.
    pub(crate) fn object_page(&self) -> String {
        match self.kind() {
            "rotate" => self.related("/credential"),
            kind => self.related(&format!("/{kind}")),
        }
    }

    /// The first segment of the path.
    fn kind(&self) -> &str {
        self.path.split('/').nth(1).unwrap_or_default()
    }

    /// Whether `text` contains all words of the page's search, ignoring case.
    pub(crate) fn finds(&self, text: impl FnOnce() -> String) -> bool {
        self.words.is_empty() || {
            let text = text().to_lowercase();
            self.words.iter().all(|word| text.contains(word))
        }
    }

    /// The link to this page with other parameters. An empty value removes one.
    pub(crate) fn with(&self, changes: &[(&str, &str)]) -> String {
        let mut query: BTreeMap<&str, &str> = BTreeMap::new();
        query.extend(self.query.iter().map(|(k, v)| (k.as_str(), v.as_str())));
        query.extend(changes.iter().copied());
        query.retain(|name, value| !value.is_empty() && !["done", "draft"].contains(name));
        link(&self.path, &Vec::from_iter(query))
    }

    /// Formats dates, such as those in the API's responses. Convert cluster time with `State::date`
    /// first.
    pub(crate) fn calendar(&self) -> Page {
        Page::new(Style::default(), self.view.state().date(self.view.now()).0)
    }

    /// The frame of a page that does not reload by itself.
    pub(crate) fn frame(&self, title: impl Into<String>) -> Frame {
        let sections = Section::ALL.into_iter();
        let sections = sections.filter(|s| s.path != "/audit" || self.may_audit());
        let current = Section::for_path(&self.path);
        Frame {
            user: match &self.caller {
                Caller::Anyone => None,
                caller => Some(caller.to_string()),
            },
            sections: sections.map(|s| (s, current == Some(s))).collect(),
            note: self.site.forms.notes.get(self.param("done")),
            ..Frame::bare(title)
        }
    }

    /// The frame of a page that reloads when the cluster's state changes.
    pub(crate) fn live_frame(&self, title: impl Into<String>) -> Frame {
        Frame {
            is_live: true,
            ..self.frame(title)
        }
    }

    /// Runs a search of the state on a thread that may block.
    pub(crate) async fn scan<T: Send + 'static>(
        &self,
        search: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> Result<T, Status> {
        let visit = self.clone();
        let found = tokio::task::spawn_blocking(move || search(&visit)).await;
        found.map_err(|_| Status::internal("the search failed; see the log of the replica"))
    }
}

/// The workspaces in which a user may do something. `None` stands for all.
pub(crate) struct Workspaces(pub(crate) Vec<Option<Workspace>>);

impl Workspaces {
    pub(crate) fn for_method<M: Method>(caller: &Caller) -> Self {
        let mut all = match caller {
            Caller::Operator(operator) if !caller.may(M::PATH, None) => {
                operator.roles.workspaces().cloned().map(Some).collect()
            }
            _ => vec![None],
        };
        all.retain(|workspace| caller.may(M::PATH, workspace.as_ref()));
        Self(all)
    }

    pub(crate) fn contains(&self, workspace: &Workspace) -> bool {
        self.0
            .iter()
            .any(|own| own.as_ref().is_none_or(|own| own == workspace))
    }

    /// The names for list requests; an empty one stands for all workspaces.
    pub(crate) fn names(&self) -> Vec<String> {
        self.0
            .iter()
            .map(|own| own.as_ref().map_or_default(ToString::to_string))
            .collect()
    }
}

pub(crate) async fn call<M: Method>(api: LocalChannel, request: M) -> Result<M::Response, Status> {
    let mut grpc = Grpc::new(api);
    let Ok(()) = grpc.ready().await;
    let path = PathAndQuery::from_static(M::PATH);
    let response = grpc
        .unary(Request::new(request), path, ProstCodec::default())
        .await?;
    Ok(response.into_inner())
}

/// Why a request does not get the page that it asked for.
pub(crate) enum Refusal {
    /// The user has to log in at the first path, and then returns to the second.
    Login(&'static str, String),
    /// The page says why.
    Status(Status),
}

impl From<Status> for Refusal {
    fn from(status: Status) -> Self {
        Self::Status(status)
    }
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        let status = match self {
            Self::Login(page, to) => {
                return Redirect::to(&link(page, &[("to", &to)])).into_response();
            }
            Self::Status(status) => status,
        };
        if status.code() == Code::Unauthenticated {
            return Redirect::to("/login").into_response();
        }
        let frame = Frame {
            // While the replica is unavailable, the page keeps reloading, so that it shows its
            // contents once the replica responds.
            is_live: status.code() == Code::Unavailable,
            sections: Section::ALL.map(|section| (section, false)).into(),
            ..Frame::bare("Problem")
        };
        let mut page = Sheet::new(frame);
        page.notices.push(Cell::new(status.message(), Tone::Bad));
        (http_status(status.code()), html(&page)).into_response()
    }
}

pub(crate) fn http_status(code: Code) -> StatusCode {
    match code {
        Code::InvalidArgument | Code::OutOfRange => StatusCode::BAD_REQUEST,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::FailedPrecondition | Code::Aborted | Code::AlreadyExists => StatusCode::CONFLICT,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unavailable | Code::DeadlineExceeded => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}
