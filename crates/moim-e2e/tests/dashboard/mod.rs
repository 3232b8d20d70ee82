//! The dashboard on real processes.
//!
//! | module | contents |
//! |---|---|
//! | `routes` | the routes that sum up the cluster, with a password, TLS, shards and an older release |
//! | `page` | the page in headless Chromium |
//! | `figures` | the page's rates, counts and times, and what it shows without its node |
//! | `inspector` | collections, cut values and the list of keys |
//! | `access` | the password prompt, TLS, and the rights to the slow log |
//! | `counts` | how commands are counted in the metrics, the overview and the hot keys |
//! | `browser` | controls Chromium through `chromedriver` |
//! | `traffic` | sends commands at a known rate |

mod access;
mod browser;
mod counts;
mod figures;
mod inspector;
mod page;
mod routes;
mod traffic;
