//! Server selection that depends on time.

use crate::harness::{OK, get, listen, simulate};

#[test]
fn leasttime_counts_the_wait_for_100_continue() {
    let lines = "balance leasttime\n option http-server-close
        use-server quick if { path /quick }\n use-server slow if { path /slow }
        server quick 192.0.2.1:80\n server slow 192.0.2.2:80";
    simulate(lines, async |mut proxy| {
        let mut slow = listen("192.0.2.2:80");
        let head =
            "POST /slow HTTP/1.1\r\nhost: a\r\ncontent-length: 1\r\nexpect: 100-continue\r\n\r\n";
        let mut client = proxy.request(0, head).await;
        let mut server = slow.accept(0).await;
        server.send(900, "HTTP/1.1 100 Continue\r\n\r\n").await;
        client.response(900, 100).await;
        client.send(900, "a").await;
        assert_eq!(server.message(900, "POST /slow").await, "a");
        server.send(900, OK).await;
        client.expect(900, OK).await;

        for (time, path) in [(900, "/quick"), (1100, "/")] {
            client.send(time, get(path)).await;
            let mut server = proxy.s1.accept(time).await;
            server.send(time + 200, OK).await;
            client.expect(time + 200, OK).await;
        }
    });
}

#[test]
fn stick_match_renews_its_entry_although_a_cookie_or_an_earlier_rule_has_chosen() {
    let lines = "balance first\n cookie server\n option http-server-close
        stick-table type string size 10 expire 2s
        stick match url_param(first)\n stick match url_param(second)
        stick store-request url_param(login)
        server a 192.0.2.9:80 cookie a\n server b 192.0.2.1:80 cookie b";
    simulate(lines, async |mut proxy| {
        let mut reaches_b = async |time, query: &str, cookie: &str| {
            let request =
                format!("GET /?{query} HTTP/1.1\r\nhost: a\r\ncookie: server={cookie}\r\n\r\n");
            let mut client = proxy.request(time, &request).await;
            let mut server = proxy.s1.accept(time).await;
            server.message(time, query).await;
            server.send(time, OK).await;
            client.expect(time, OK).await;
        };
        for query in ["login=x", "login=y", "login=z"] {
            reaches_b(0, query, "b").await;
        }
        reaches_b(1999, "first=x", "b").await;
        reaches_b(1999, "first=y&second=z", "").await;
        reaches_b(3998, "first=x", "").await;
        reaches_b(3998, "second=z", "").await;
    });
}
