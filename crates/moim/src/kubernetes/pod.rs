//! The names of the pods of a `StatefulSet`, and the rule that says which pods are surplus.

/// One pod of a `StatefulSet`.
#[derive(Clone, Debug)]
pub(super) struct Pod {
    /// The name of the `StatefulSet` and of its headless Service.
    pub(super) set: String,
    pub(super) ordinal: u32,
    /// The number of pods that found the cluster.
    pub(super) founders: u32,
    namespace: String,
}

impl Pod {
    pub(super) fn new(name: &str, namespace: &str, founders: u32) -> Result<Self, String> {
        let (set, ordinal) = split_name(name).ok_or_else(|| {
            format!("--pod: '{name}' is not the name of a pod of a StatefulSet, such as moim-0")
        })?;
        Ok(Self { set: set.to_owned(), ordinal, founders, namespace: namespace.to_owned() })
    }

    pub(super) fn is_founder(&self) -> bool {
        self.ordinal < self.founders
    }

    /// The DNS name of a pod. It resolves in every namespace, whatever the cluster's domain is.
    pub(super) fn host(&self, ordinal: u32) -> String {
        let Self { set, namespace, .. } = self;
        format!("{set}-{ordinal}.{set}.{namespace}.svc")
    }

    /// The ordinal of the pod that has this address, or `None` for a server outside the set.
    pub(super) fn ordinal_of(&self, address: &str) -> Option<u32> {
        let (host, _port) = address.rsplit_once(':')?;
        let (_, ordinal) = split_name(host.split('.').next()?)?;
        // A cluster record that release 2 has stored has the short name.
        let short = format!("{0}-{ordinal}.{0}", self.set);
        (host == self.host(ordinal) || host == short).then_some(ordinal)
    }

    /// Whether the pod with this ordinal should no longer be a member. With fewer replicas than
    /// founders the cluster is being stopped, and every server keeps its place.
    pub(super) fn is_surplus(&self, ordinal: u32, replicas: u32) -> bool {
        replicas >= self.founders && ordinal >= replicas
    }

    /// The setting through which this pod finds the others, and its value.
    pub(super) fn seeds(&self, joins: bool, peer_port: u16) -> (&'static str, String) {
        let ordinals = (0..self.founders).filter(|&ordinal| !joins || ordinal != self.ordinal);
        let peers: Vec<_> = ordinals.map(|it| format!("{}:{peer_port}", self.host(it))).collect();
        (if joins { "node.join" } else { "node.found" }, peers.join(","))
    }
}

fn split_name(name: &str) -> Option<(&str, u32)> {
    let (set, ordinal) = name.rsplit_once('-')?;
    let is_valid = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    (!set.is_empty() && name.bytes().all(is_valid)).then_some((set, ordinal.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_pods_found_the_cluster() {
        let pod = Pod::new("my-db-1", "shop", 2).unwrap();
        let [first, second] = ["my-db-0.my-db.shop.svc:8379", "my-db-1.my-db.shop.svc:8379"];
        assert!(pod.is_founder() && !Pod::new("my-db-2", "shop", 2).unwrap().is_founder());
        assert_eq!(pod.seeds(false, 8379), ("node.found", format!("{first},{second}")));
        assert_eq!(pod.seeds(true, 8379), ("node.join", first.to_owned()));
    }

    #[test]
    fn other_names_are_rejected() {
        for name in ["", "moim", "moim-", "-1", "moim-x7k2p", "moim-+1", "a/b-1", "$(POD_NAME)"] {
            assert!(Pod::new(name, "shop", 3).unwrap_err().contains("such as moim-0"), "{name}");
        }
    }

    #[test]
    fn only_addresses_of_this_set_have_an_ordinal() {
        let pod = Pod::new("moim-0", "shop", 3).unwrap();
        assert_eq!(pod.ordinal_of("moim-12.moim.shop.svc:7379"), Some(12));
        assert_eq!(pod.ordinal_of("moim-4.moim:7379"), Some(4));
        for other in ["moim-4.moim.test.svc:7379", "db-4.db.shop.svc:1", "moim-4:1", "10.0.0.4:1"] {
            assert_eq!(pod.ordinal_of(other), None, "{other}");
        }
    }

    #[test]
    fn no_pod_is_surplus_when_the_cluster_is_stopped() {
        let pod = Pod::new("moim-0", "shop", 3).unwrap();
        let surplus = |replicas| (0..5).filter(|&it| pod.is_surplus(it, replicas)).count();
        assert_eq!([0, 1, 2, 3, 4, 5, 6].map(surplus), [0, 0, 0, 2, 1, 0, 0]);
    }
}
