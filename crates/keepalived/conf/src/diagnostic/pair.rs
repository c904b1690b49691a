//! SF10xx: settings that must match between the nodes of a group.

findings::family! {
    /// Settings that must match between the nodes of a group.
    Pair {
        RouterId = "SF1001" "pair-router-id":
            "Two nodes hold the same addresses under different virtual router ids. They ignore each other's adverts, so both become MASTER and both hold the addresses.";
        AddressList = "SF1002" "pair-addresses":
            "The nodes of a group list different virtual addresses. After a failover, some addresses are on no node, or on two. Keepalived 2.2 also rejects adverts whose list differs from its own, so both nodes become MASTER; 2.4 only logs it.";
        Interval = "SF1003" "pair-interval":
            "The advertisement intervals differ. In version 2 a node drops adverts with a different interval, so both become MASTER. In version 3 a BACKUP adopts the interval of the MASTER, so the timing depends on which node is MASTER.";
        Version = "SF1004" "pair-version":
            "One node uses VRRP version 2 and the other version 3. They ignore each other, so both become MASTER.";
        Authentication = "SF1005" "pair-authentication":
            "The nodes use different authentication methods or secrets, so they drop each other's adverts and both become MASTER.";
        Checksum = "SF1006" "pair-checksum":
            "One node computes the version 3 checksum with the pseudo-header and the other without it, so adverts are dropped.";
        Transport = "SF1007" "pair-transport":
            "One node sends to a multicast group and the other to unicast peers, or they use different groups. They do not receive each other's adverts, so both become MASTER.";
        Peers = "SF1008" "pair-peers":
            "A node is missing from the unicast peers of another, so it receives no adverts and becomes a second MASTER. This finding also covers adverts whose TTL is below the peer's `min_ttl`, and two nodes with the same source address.";
        EqualPriority = "SF1009" "pair-equal-priority":
            "Two nodes have the same priority, so the one with the higher IP address wins the election. Give the preferred node a higher priority.";
        TwoOwners = "SF1010" "pair-two-owners":
            "Two nodes have priority 255. Only one machine can own an address; an owner never yields, so both hold it.";
        Preemption = "SF1011" "pair-preemption":
            "One node preempts and the other does not. Whether the addresses move back after a failure depends on which node recovers.";
        SingleNode = "SF1012" "pair-only-here":
            "A virtual router or an announced address exists on only one node, so no other node can take over.";
        SyncGroup = "SF1013" "pair-sync-group":
            "Virtual routers are in one sync group on one node but not on the other, so they can end up on different nodes after a failover.";
        SameRouterId = "SF1014" "pair-shared-router-id":
            "Two nodes use the same virtual router id for different addresses. If they share a network, they treat each other as members of one group, and one of them releases its addresses.";
        DownTimer = "SF1015" "pair-down-timer":
            "The nodes wait for a different number of adverts before they take over.";
        TrackedPeer = "SF1016" "pair-tracked-peer":
            "A node tracks a BFD session with the other node, without a weight. When the other node stops or fails, the session goes down and this node enters FAULT, so no node holds the addresses.";
    }
}
