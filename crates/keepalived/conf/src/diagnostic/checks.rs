//! SF04xx to SF09xx, SF11xx: findings of the semantic checks and the checks against the host.

findings::family! {
    /// SF04xx: unused names and shared addresses.
    Names {
        Unused = "SF0401" "unused-name":
            "A block is defined but never referenced. A script that no instance tracks never runs, and a group that no virtual server uses has no effect. The reference is often misspelt or missing.";
        SharedAddress = "SF0402" "shared-address":
            "Two virtual routers hold the same address. The one that becomes MASTER later takes it from the other, on the same machine or on another, and both assume that they have it.";
    }
}

findings::family! {
    /// SF05xx: the MASTER election and its timing.
    Election {
        WeightWithoutPreemption = "SF0501" "weight-with-nopreempt":
            "A weight only changes the priority, and with nopreempt a priority change never causes a failover: the MASTER stays MASTER when its priority falls, because the other nodes do not preempt. This is a common mistake. Use weight 0 (the default of a script): a failure then puts the node into FAULT, and another node takes over.";
        WeightClamped = "SF0502" "weight-without-effect":
            "The effective priority is limited to the range 1 to 254. The part of a weight that exceeds this range has no effect.";
        WeightCannotDecide = "SF0503" "weight-cannot-decide":
            "The weights are too small to cause a failover. The node with the highest priority keeps the lead even if all its weighted checks fail and none fails on the other nodes. The sum of the weights must be greater than the difference between the priorities.";
        MasterWithoutPriority = "SF0504" "state-master-without-priority":
            "`state MASTER` without a priority makes the node the address owner, with priority 255: it takes over as soon as it starts, ignores weights and wins every election. If that is not intended, set a priority below 255.";
        SyncGroupTiming = "SF0505" "sync-group-differs":
            "Members of a sync group fail over together, so their settings should match. With different advertisement intervals or preemption settings, the slowest member determines the timing for all.";
        SlowAdverts = "SF0506" "slow-adverts":
            "A failed MASTER is detected after three advertisement intervals plus the skew time. With this interval, failover is slow.";
        WeightOfOneMember = "SF0507" "weight-of-one-member":
            "A sync group preempts a running MASTER only if every member has the higher priority. A weight that applies to some members does not change the priority of the others, so the node whose check fails stays MASTER.";
    }
}

findings::family! {
    /// SF06xx: addresses, masks and peers.
    Addresses {
        NoMask = "SF0601" "no-mask":
            "A virtual address without a prefix length becomes a host address, /32 or /128, as in Keepalived. That is correct for a VIP within a subnet that the interface already has. Add the prefix length to make it explicit.";
        OutsideSubnets = "SF0602" "outside-subnets":
            "The virtual address is not in any subnet of its interface. Neighbours use ARP only for addresses within their own subnets, so they cannot reach it unless they have a route to it.";
        MaskDiffers = "SF0603" "mask-differs":
            "The prefix length of the virtual address differs from that of the interface's subnet. A shorter one adds a second route, which covers addresses of other machines, while this node is MASTER.";
        NotAHost = "SF0604" "not-a-host-address":
            "The virtual address is the network address or the broadcast address of its subnet: no host can use it.";
        OwnAddress = "SF0605" "vip-is-own-address":
            "The virtual address is already configured on the interface, so it does not move in a failover: when another node becomes MASTER, both have it. Only the address owner, with priority 255, may have it configured.";
        OwnPeer = "SF0606" "own-address-among-peers":
            "One of the unicast peers is this node itself. It sends adverts to itself and ignores them. In a file that is shared by all nodes, use `@^ID` lines to skip each node's own address.";
        NoInterface = "SF0607" "no-such-interface":
            "The interface does not exist on this machine. Keepalived refuses to start the instance unless dynamic_interfaces is set.";
        SourceMissing = "SF0608" "source-not-present":
            "The source address is not on any interface of this machine. Packets that peers send to this address do not reach this node.";
        LinkLocalFirst = "SF0609" "first-not-link-local":
            "RFC 9568 §5.2.9 requires the first IPv6 address of a virtual router to be link-local, because hosts use it as the router's address.";
        SpecialAddress = "SF0610" "special-address":
            "The address is a multicast, loopback, unspecified or broadcast address, which no virtual router can hold.";
        IncludedTwice = "SF0611" "included-twice":
            "Keepalived 2.2.7 reads included files twice if anything, such as @ID or a brace, precedes the include on its line. It then advertises their addresses twice and rejects adverts that list them once, as Standfast's do, so both nodes become MASTER. Fix the files on all nodes before you migrate the first one.";
    }
}

findings::family! {
    /// SF07xx: scripts.
    Scripts {
        NotRunnable = "SF0701" "script-not-runnable":
            "The script cannot be run: it is missing, its user may not execute it, or its user does not exist. Keepalived drops such a tracked script, so its check has no effect. It drops such a notify script and logs a message.";
        NoSecurity = "SF0702" "no-script-security":
            "A script runs as root and enable_script_security is not set. Any user who can modify the script or one of its parent directories can become root. Set `script_user` to an unprivileged user, or set `enable_script_security`, which refuses such scripts.";
        Insecure = "SF0703" "insecure-script":
            "A script runs as root, but another user can modify it, or replace it through one of its parent directories.";
        Relative = "SF0704" "relative-script":
            "The path of the script is relative, so it depends on the daemon's working directory, which is / for a service.";
        ShellSyntax = "SF0705" "shell-syntax":
            "Scripts are started directly, without a shell. `|`, `&&`, `>` and `$HOME` are passed to the program as literal arguments. Put the command into a script file, or use /bin/sh -c '…'.";
        Remark = "SF0706" "script-remark":
            "Information about how the script is found or run.";
        Timeout = "SF0707" "script-timeout":
            "The script may run longer than its interval. Runs do not overlap, as in Keepalived, so failures are detected later than the interval suggests.";
        Signal = "SF0708" "signal-as-other-user":
            "`killall -0`, `pkill -0` and `kill -0` test whether a process can be signalled, and only root can signal the processes of other users. As any other user, the script fails even though the process is running.";
        BuiltinCheck = "SF0709" "script-answered":
            "The command only tests whether a process is running. Standfast gets the same result from the kernel without starting the command, and checks again half a second after the process exits. `interval`, `rise`, `fall`, `weight` and `init_fail` work as usual.";
        NoInterpreter = "SF0710" "script-without-interpreter":
            "The interpreter in the script's `#!` line does not exist, often because of Windows line endings. Keepalived counts a check that cannot start as a success, so the problem may have gone unnoticed. Standfast counts it as failed, which causes FAULT if it has no weight. This finding also covers a script without `#!`: a Keepalived built without libmagic, such as Debian's, cannot start it. Standfast runs it with /bin/sh, which may not support bash syntax.";
        UserDiffers = "SF0711" "script-user-differs":
            "Standfast runs the script as the configured user, and Keepalived does not. Versions 2.2 and 2.3 never run a script whose user or group is numeric or is written as USER:GROUP. They also apply `script_user` only to the scripts below it in global_defs: those above it run as keepalived_script, or else as root. Test the script as its user before you migrate the first node.";
        Backslashes = "SF0712" "script-backslashes":
            "Keepalived 2.2.7 and Standfast resolve the backslashes in a command twice, Keepalived 2.3 once. A command that works with 2.2.7 works in Standfast. One that was written for 2.3 loses quotes or backslashes, so a check may fail on all nodes. Put it into a script file before you migrate the first node.";
        FindsDaemon = "SF0713" "check-finds-daemon":
            "`pidof PATH` and `killall PATH` find every process that runs the file. If the proxy's path is a link to the file of the VRRP daemon, the check still succeeds after the proxy has died, and the virtual IP stays. Use `track_proxy`, or name the process without a path. The packages, `make install` and the container image give the proxy its own file.";
    }
}

findings::family! {
    /// SF08xx: placeholders, look-alike letters and stray punctuation.
    Wording {
        Placeholder = "SF0801" "placeholder":
            "A placeholder from a template or a tutorial was not replaced by a value.";
        Homoglyph = "SF0802" "foreign-letters":
            "A word mixes Latin letters with look-alike letters of another alphabet, usually after copying text or switching the keyboard layout. It does not match the word that it resembles.";
        Fullwidth = "SF0803" "foreign-punctuation":
            "A non-ASCII punctuation mark, such as a full-width comma or colon, became part of a word. Only ASCII punctuation has a meaning in keepalived.conf.";
        Punctuation = "SF0804" "trailing-punctuation":
            "A word ends with `;`, `,` or `=`, as in other configuration languages. In keepalived.conf the character becomes part of the value.";
        SeveralKeywords = "SF0805" "keywords-on-one-line":
            "Several keywords are on one line. Only the first takes effect; the others are read as its arguments and ignored. Put each on its own line.";
        Equals = "SF0806" "equals-sign":
            "keepalived.conf does not assign values with `=` or `:`. The value follows its keyword, separated by white space.";
    }
}

findings::family! {
    /// SF09xx: general setup: mail, secrets, strict mode, timing.
    Setup {
        NoRecipients = "SF0901" "mail-without-recipients":
            "Mail alerts are enabled, but no recipient or no mail server is configured. No mail is sent.";
        MailUnused = "SF0902" "mail-unused":
            "Recipients or a mail server are configured, but no mail alerts are enabled: `smtp_alert` is off by default for instances and virtual servers.";
        ReadableSecret = "SF0903" "readable-secret":
            "The file contains a password, and every user on this machine can read it.";
        WeakPassword = "SF0904" "weak-password":
            "This password is a well-known example from tutorials. A password only separates groups that accidentally share a router id on one network. It gives no security, because PASS is sent in clear text.";
        StrictDropsTraffic = "SF0905" "strict-drops-traffic":
            "vrrp_strict turns accept mode off on every node that does not own the addresses, and a firewall rule drops traffic to them: the VIP does not respond to ping or TCP. Keepalived's example configuration contains vrrp_strict, so it is often copied by accident. Remove vrrp_strict, or set `accept` with version 3.";
        NothingToRun = "SF0906" "nothing-to-run":
            "The configuration defines no virtual router, no virtual server and no BFD session, so the daemon has nothing to do.";
        UnusableToken = "SF0907" "unusable-token":
            "The file of `api_read_token`, `api_token` or `api_backend_token` is missing or contains no valid token, so no client can authenticate with it over TCP.";
        StrictInKeepalived = "SF0908" "strict-in-keepalived":
            "Keepalived 2.2.7 turns strict mode on whatever follows vrrp_strict, even `off`, and then sends and expects adverts without authentication. Standfast is strict only with on, true, yes or no argument. In a mixed pair, each node rejects the adverts of the other. Keepalived 2.2.7 also drops vmac_xmit_base, so a node that applies it does not receive its adverts.";
        NewerAdverts = "SF0909" "newer-adverts":
            "auth_hmac and v3_checksum_as_v2 change the adverts. Keepalived 2.2.7 ignores both keywords. If it is paired with a node that applies them, both become MASTER. No action is needed if all nodes run Standfast, or a Keepalived that supports the keyword.";
        NewerBfdPort = "SF0910" "newer-bfd-port":
            "multihop moves a BFD session from UDP port 3784 to 4784. Keepalived 2.2.7 does not support the keyword and stays on 3784. With a neighbour on that port the session never comes up, and counts as failed wherever it is tracked. No action is needed if the neighbour uses 4784.";
        HopLimitTooHigh = "SF0912" "hop-limit-too-high":
            "Without unicast_ttl, Keepalived 2.2.7 sends unicast adverts over IPv6 with the hop limit 64, and Standfast with 255. A peer whose max_ttl was chosen for 64 rejects them, and both nodes become MASTER.";
        NoTrackedDirectory = "SF0913" "track-file-without-directory":
            "Keepalived ignores a track_file whose directory is missing at startup, so the problem may have gone unnoticed. Standfast treats the file's value as 0 until it exists, which causes FAULT with `weight 0 reverse`. init_file does not create directories.";
        UnusableApiCertificate = "SF0914" "unusable-api-certificate":
            "The file of `api_tls_certificate` or `api_tls_key` cannot be used. A running daemon keeps its previous certificate. Without one, the API's TCP ports serve only other nodes; they never fall back to plain HTTP.";
    }
}

findings::family! {
    /// SF11xx: virtual servers and health checks.
    Balancing {
        Unchecked = "SF1101" "unchecked-server":
            "A real server has no health check. When it dies it stays in the service, and its share of the connections fails.";
        Unverified = "SF1102" "unverified-certificate":
            "An SSL_GET check does not verify the server's certificate, as in Keepalived. It accepts any certificate, even an expired one that browsers reject.";
        Thresholds = "SF1103" "thresholds-crossed":
            "lthreshold is above uthreshold, or uthreshold is not set. The kernel stops sending connections to a server above uthreshold and resumes below lthreshold. It rejects a server with inconsistent thresholds, so this one is never added to the service.";
        SlowCheck = "SF1104" "slow-check":
            "A check can take longer than its interval. Checks do not overlap, so a server that hangs is detected later than delay_loop suggests.";
        Expression = "SF1105" "unusable-expression":
            "The regular expression cannot be used: it has a syntax error, or uses a feature that only PCRE supports. The check cannot run until it is fixed, and counts as failed unless the quorum needs its server.";
        Transport = "SF1106" "udp-service-checked-by-tcp":
            "Without `protocol`, a virtual server balances UDP. All checks of this one use TCP, so it probably needs `protocol TCP`.";
        DuplicateService = "SF1107" "virtual-server-twice":
            "Two blocks define the same IPVS service. A service can have only one scheduler, one quorum and one list of servers.";
        ClientKey = "SF1108" "unusable-client-certificate":
            "The client certificate of SSL_GET checks, or its key, cannot be used: a file is missing, or the `password` in the `SSL` block does not decrypt the key. These checks cannot run, and count as failed unless the quorum needs their servers.";
        CaFile = "SF1109" "unusable-ca-file":
            "The file of `ca`, `smtp_ca` or `webhook_ca` cannot be read, or contains no PEM certificate. The SSL_GET checks, mail or webhooks that verify with it cannot run.";
    }
}
