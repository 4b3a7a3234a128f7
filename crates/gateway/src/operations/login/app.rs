//! What the hosted pages say about the app. The id of a login contains the beginning of its connector's id, so a page has
//! a name and a way back also after the login was removed.

use evermint_core::connector::login::LoginId;
use evermint_core::id::ProviderId;
use evermint_core::state::State;
use url::Url;

/// The bits of a connector's id that the id of a login does not have.
const OMITTED: u32 = 96;

/// The public facts about the app of a connector.
pub(crate) struct App {
    pub(crate) name: String,
    /// Its page that makes a new link.
    pub(crate) connect_url: Option<Url>,
    /// The root of its site.
    pub(crate) home: Option<Url>,
}

/// The number for [`LoginId::random`].
pub(super) fn tagged(random: u32, of: ProviderId) -> u64 {
    (u64::from(random) << 32) | u64::try_from(of.0 >> OMITTED).unwrap_or_default()
}

impl App {
    /// `None` for the login of an operator, and if the id fits no connector or several.
    pub(crate) fn for_login(state: &State, login: LoginId) -> Option<Self> {
        let first = u128::from(login.random) << OMITTED;
        let fitting = state
            .providers
            .range(ProviderId(first)..=ProviderId(first | ((1 << OMITTED) - 1)));
        let mut connectors = fitting.filter_map(|(_, p)| Some((&p.name, p.connector.as_ref()?)));
        let (name, connector) = connectors.next().filter(|_| connectors.next().is_none())?;
        let mut addresses = std::iter::once(&connector.connect_url).chain(&connector.return_to);
        let home = addresses.find_map(|url| Url::parse(url).ok()?.join("/").ok());
        let name = match connector.app_name.as_str() {
            "" => home.as_ref().and_then(Url::domain).unwrap_or(name.as_str()),
            own => own,
        };
        Some(Self {
            name: name.to_owned(),
            connect_url: Url::parse(&connector.connect_url).ok(),
            home,
        })
    }
}
