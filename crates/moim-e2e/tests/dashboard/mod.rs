//! The dashboard on real processes.
//!
//! | module | contents |
//! |---|---|
//! | `routes` | the routes that sum up the cluster, with a password, TLS, shards and an older release |
//! | `page` | the page in headless Chromium |
//! | `browser` | controls Chromium through `chromedriver` |

mod browser;
mod page;
mod routes;
