//! The forms of the setting `peers`.

use std::collections::BTreeMap;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, de};

use crate::config::{self, ConfigError};
use crate::types::NodeId;

/// The list of peers: `1=ADDR,2=ADDR` on the command line; in a file, that text, a list or a table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peers(pub BTreeMap<NodeId, String>);

impl FromStr for Peers {
    type Err = ConfigError;

    fn from_str(list: &str) -> Result<Self, ConfigError> {
        config::parse_peers(list).map(Self)
    }
}

impl<'de> Deserialize<'de> for Peers {
    fn deserialize<D: Deserializer<'de>>(source: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        #[serde(
            untagged,
            expecting = "give peers as \"1=ADDR,2=ADDR\", as [\"1=ADDR\", \"2=ADDR\"], or as a table of 1 = \"ADDR\""
        )]
        enum Shape {
            Text(String),
            List(Vec<String>),
            Table(BTreeMap<String, String>),
        }
        let peers = match Shape::deserialize(source)? {
            Shape::Text(text) => config::parse_peers(&text),
            Shape::List(list) => config::parse_peers(&list.join(",")),
            Shape::Table(table) => {
                config::collect_peers(table.iter().map(|(id, address)| (id.as_str(), address.as_str())))
            }
        };
        peers.map(Self).map_err(de::Error::custom)
    }
}
