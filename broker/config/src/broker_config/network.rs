//! Reads the listeners that a node binds and advertises.

use std::collections::BTreeMap;

use super::{Reader, Roles};
use crate::error::Origin;
use crate::listener::{self, Listener, SecurityProtocol, is_loopback};
use crate::security::MAP;
use crate::{BrokerConfig, host_name, slips};

const BIND_ALL: &str = "kelda.bind.all.interfaces";
const LOOPBACK: &str = "127.0.0.1";

#[derive(Default)]
pub(super) struct Network {
    pub(super) listeners: Vec<Listener>,
    /// False if the names in `listeners` are the default.
    pub(super) is_stated: bool,
    pub(super) advertised: Vec<Listener>,
    pub(super) is_advertised: bool,
    pub(super) controller_names: Vec<String>,
    pub(super) controllers: Vec<Listener>,
}

/// Whether a host stands for every address of this machine.
pub(super) fn is_any(host: &str) -> bool {
    matches!(host, "" | "0.0.0.0" | "::")
}

impl BrokerConfig {
    /// Whether this listener is on loopback by default. It then stands for `localhost`, which
    /// clients may resolve to `::1`.
    #[must_use]
    pub fn is_default_loopback(&self, listener: &Listener) -> bool {
        listener.host == LOOPBACK && self.settings.explicit_value("listeners").is_none()
    }
}

impl Reader<'_> {
    pub(super) fn network(&mut self, roles: Roles, has_others: bool) -> Network {
        let controller_names: Vec<String> =
            self.settings.list("controller.listener.names").map(str::to_ascii_uppercase).collect();
        let mut map = match listener::parse_map(self.settings.text(MAP)) {
            Ok(map) => map,
            Err(error) => {
                self.refuse(MAP, error);
                return Network::default();
            }
        };
        if self.settings.explicit_value(MAP).is_none() {
            for name in &controller_names {
                map.entry(name.clone()).or_insert(SecurityProtocol::Plaintext);
            }
        }
        let (listeners, is_stated) = match self.listeners(&map) {
            Ok(found) => found,
            Err(error) => {
                self.refuse("listeners", error);
                return Network::default();
            }
        };
        for (at, one) in listeners.iter().enumerate() {
            let same = |other: &Listener| {
                other.port == one.port && (other.host == one.host || one.host.is_empty())
            };
            if one.port != 0 && listeners[at + 1..].iter().any(same) {
                self.refuse("listeners", format!("port {} is used twice", one.port));
            }
        }
        let is_secured =
            listeners.iter().any(|it| it.security_protocol != SecurityProtocol::Plaintext);
        if let Some(name) = controller_names.first().filter(|name| !map.contains_key(*name))
            && !roles.controller
            && is_secured
        {
            self.refuse(MAP, format!("controller listener {name} has no security protocol"));
        }
        let is_controller = |listener: &Listener| controller_names.contains(&listener.name);
        if roles.controller && (has_others || !roles.broker) && !listeners.iter().any(is_controller)
        {
            let name = controller_names.first().map_or("CONTROLLER", String::as_str);
            self.refuse(
                "listeners",
                format!("a controller listener is required: add {name}://:9093"),
            );
        }
        if roles.broker && listeners.iter().all(is_controller) {
            self.refuse(
                "listeners",
                "a broker needs a listener that is not in controller.listener.names",
            );
        }
        let advertised = self.advertised(&listeners, &map);
        let is_advertised = advertised.is_some();
        let mut advertised = advertised.unwrap_or_else(|| listeners.clone());
        // Other nodes connect to the first of the names.
        let find = |name: &String| advertised.iter().chain(&listeners).find(|it| it.name == *name);
        let controllers = controller_names.iter().filter_map(find).cloned().collect();
        advertised.retain(|listener| !is_controller(listener));
        for listener in &mut advertised {
            if is_any(&listener.host) {
                listener.host = host_name::canonical();
            }
        }
        Network { listeners, is_stated, advertised, is_advertised, controller_names, controllers }
    }

    /// The listeners to bind, and whether a setting states them.
    fn listeners(
        &self,
        map: &BTreeMap<String, SecurityProtocol>,
    ) -> Result<(Vec<Listener>, bool), String> {
        let settings = self.settings;
        if let Some(text) = settings.explicit_value("listeners") {
            return Ok((listener::parse_list(text, map)?, true));
        }
        let advertised = settings.iter().find(|(name, _)| *name == "advertised.listeners");
        let advertised = advertised.map(|(_, it)| it).filter(|it| !it.value.trim().is_empty());
        // Kafka's image listens on the ports that its environment advertises, and Compose files
        // count on it.
        let variable = advertised.filter(|it| matches!(it.origin, Origin::Environment(_)));
        let text = variable.map_or_else(|| settings.text("listeners"), |it| &it.value);
        let mut listeners = listener::parse_list(text, map)?;
        let advertised = advertised.and_then(|it| listener::parse_list(&it.value, map).ok());
        for listener in &mut listeners {
            let same = advertised.iter().flatten().find(|it| it.name == listener.name);
            listener.host = match same.map_or(LOOPBACK, |it| &it.host) {
                host if settings.flag(BIND_ALL) || !is_loopback(host) => String::new(),
                host if host.eq_ignore_ascii_case("localhost") => LOOPBACK.to_owned(),
                host => host.to_owned(),
            };
        }
        Ok((listeners, variable.is_some()))
    }

    /// Refuses the default listener on a node whose peers are on other machines.
    pub(super) fn require_reachable(&mut self, network: &Network) {
        let is_default = !network.is_stated && !network.is_advertised;
        if is_default && network.listeners.iter().any(|it| is_loopback(&it.host)) {
            self.refuse(
                "listeners",
                "nodes on other machines cannot reach this address: set one that they can, such \
                 as PLAINTEXT://:9092",
            );
        }
    }

    /// Refuses each name that is a slip of a known one.
    pub(super) fn slips(&mut self, network: &Network) {
        let settings = self.settings;
        let names = |setting, separator| {
            settings.list(setting).filter_map(move |it| Some(it.split_once(separator)?.0.trim()))
        };
        let own = network.listeners.iter().map(|it| &it.name).chain(&network.controller_names);
        let own = own.map(String::as_str).chain(["kelda_admin", "kelda_schema_registry"]);
        // `network` is empty if these settings have an error.
        let own = own.chain(names("listeners", "://")).collect();
        let listeners = slips::Listeners { own, others: names(MAP, ":").collect() };
        for (name, _) in settings.iter() {
            if let Some(valid) = slips::refusal(settings, name, &listeners) {
                self.refuse(name, valid);
            }
        }
    }

    fn advertised(
        &mut self,
        listeners: &[Listener],
        map: &BTreeMap<String, SecurityProtocol>,
    ) -> Option<Vec<Listener>> {
        const NAME: &str = "advertised.listeners";
        let text = self.settings.explicit_value(NAME).filter(|text| !text.trim().is_empty())?;
        match listener::parse_list(text, map) {
            Ok(advertised) => {
                for one in &advertised {
                    if !listeners.iter().any(|listener| listener.name == one.name) {
                        self.refuse(
                            NAME,
                            format!("listener {} is not defined in listeners", one.name),
                        );
                    }
                    if !one.host.is_empty() && is_any(&one.host) {
                        self.refuse(
                            NAME,
                            format!(
                                "clients cannot connect to {}: use a routable address",
                                one.host
                            ),
                        );
                    }
                }
                Some(advertised)
            }
            Err(error) => {
                self.refuse(NAME, error);
                None
            }
        }
    }
}
