//! Finds the app to which a hosted login belongs, so that the login pages can name it and link back
//! to it.
//!
//! The id of a login contains the first 32 bits of its connector's id. The pages can therefore find
//! the app even after the login has expired and was removed.

use evermint_core::connector::login::LoginId;
use evermint_core::id::ProviderId;
use evermint_core::state::State;
use url::Url;

/// The number of low bits of a connector's id that the id of a login does not contain.
const OMITTED_BITS: u32 = 96;

/// The public facts about the app of a connector.
pub(crate) struct App {
    pub(crate) name: String,
    /// Its page that makes a new link.
    pub(crate) connect_url: Option<Url>,
    /// The root of its site.
    pub(crate) home: Option<Url>,
}

/// Combines a random number with the first bits of a connector's id, as the input of
/// [`LoginId::random`].
pub(super) fn tag_with_connector(random: u32, connector: ProviderId) -> u64 {
    (u64::from(random) << 32) | u64::try_from(connector.0 >> OMITTED_BITS).unwrap_or_default()
}

impl App {
    /// Finds the app of a login. `None` for the login of an operator, and if no connector or
    /// several match the id.
    pub(crate) fn for_login(state: &State, login: LoginId) -> Option<Self> {
        // The shift drops the random half, and leaves the smallest id that begins with the
        // connector's bits.
        let first = u128::from(login.random) << OMITTED_BITS;
        let matching = state
            .providers
            .range(ProviderId(first)..=ProviderId(first | ((1 << OMITTED_BITS) - 1)));
        let mut connectors = matching.filter_map(|(_, p)| Some((&p.name, p.connector.as_ref()?)));
        let (name, connector) = connectors.next()?;
        if connectors.next().is_some() {
            return None;
        }

        let mut addresses = std::iter::once(&connector.connect_url).chain(&connector.return_to);
        let home = addresses.find_map(|url| Url::parse(url).ok()?.join("/").ok());
        let name = match connector.app_name.as_str() {
            "" => home.as_ref().and_then(Url::domain).unwrap_or(name.as_str()),
            configured => configured,
        };
        Some(Self {
            name: name.to_owned(),
            connect_url: Url::parse(&connector.connect_url).ok(),
            home,
        })
    }
}
