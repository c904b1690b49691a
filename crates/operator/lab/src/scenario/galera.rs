//! Three MariaDB servers in a Galera cluster; two of the nodes share an address and run a proxy. An
//! application keeps writing while a database, a proxy or a node dies, and loses no committed row. A transaction stays
//! open through a handover.

use std::collections::HashSet;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use super::start_node;
use crate::cluster::{Cluster, LIMIT};
use crate::demo::VIP;
use crate::narrator::{Narrator, span};
use crate::subject::{Ready, Subject};
use crate::visitor::{Browser, Visitor};
use crate::{LabError, group, packages};

const PROXY: &str = include_str!("../../../../../examples/galera/haproxy.cfg");
const VRRP: &str = include_str!("../../../../../examples/galera/keepalived.conf");
const DATABASE: &str = include_str!("../../../../../examples/galera/my.cnf");

/// The pause between the application's writes.
const PAUSE: Duration = Duration::from_millis(50);

/// An account without privileges for the proxy's checks, and one for the application.
const ACCOUNTS: &str = "
    CREATE USER 'haproxy'@'%';
    CREATE DATABASE shop;
    CREATE TABLE shop.orders (id INT AUTO_INCREMENT PRIMARY KEY, node TEXT);
    CREATE USER 'app'@'%' IDENTIFIED BY 'lab';
    GRANT ALL ON shop.* TO 'app'@'%';";

const WRITE: &str = "
    INSERT INTO shop.orders (node) VALUES (@@wsrep_node_name);
    SELECT CONCAT(@@wsrep_node_name, ' ', LAST_INSERT_ID());";

const STATE: &str = "
    SELECT VARIABLE_VALUE FROM information_schema.GLOBAL_STATUS
    WHERE VARIABLE_NAME = 'wsrep_local_state_comment';";

pub(super) fn build(subjects: [&Subject; 2]) -> Result<Cluster, LabError> {
    let config = "/etc/mysql/my.cnf";
    let mariadb = Subject {
        arguments: vec![format!("--defaults-file={config}"), "--user=mysql".to_owned()],
        config: config.to_owned(),
        ready: Ready::Listening(([127, 0, 0, 1], 3306).into()),
        ..Subject::new("mariadbd", packages::program("usr/sbin/mariadbd")?)
    };
    let [first, second] = subjects;
    let proxies = [first.proxy()?, second.proxy()?];
    let mut cluster =
        Cluster::build(3, &[first, second, &proxies[0], &proxies[1], &mariadb], true)?;
    cluster.lab().node(1).command(
        "mariadb-install-db --no-defaults --datadir=/var/lib/mysql --user=mysql --skip-test-db \
         --auth-root-authentication-method=normal --skip-name-resolve --innodb-log-file-size=8M \
         --innodb-use-native-aio=0",
    )?;
    // The first node bootstraps the cluster, and is an ordinary member afterwards.
    let bootstrap = DATABASE.replace("gcomm://198.51.100.1,198.51.100.2,198.51.100.3", "gcomm://");
    cluster.start(1, &mariadb, &bootstrap)?;
    cluster.lab().write(1, config, DATABASE)?;
    wait_synced(&cluster, 1)?;
    query(&cluster, 1, ACCOUNTS)?;
    for number in [2, 3] {
        let node_config = DATABASE
            .replace("node_name = n1", &format!("node_name = n{number}"))
            .replace("address = 198.51.100.1\n", &format!("address = 198.51.100.{number}\n"));
        cluster.lab().node(number).command("chown mysql:mysql /var/lib/mysql")?;
        cluster.start(number, &mariadb, &node_config)?;
        wait_synced(&cluster, number)?;
    }
    let backup =
        VRRP.replace("state MASTER", "state BACKUP").replace("priority 100", "priority 90");
    let is_group = subjects.iter().all(|it| it.is_standfast());
    for (number, subject, mut config) in [(1, first, VRRP.to_owned()), (2, second, backup)] {
        if is_group {
            group::write_token(cluster.lab().node(number), group::TOKEN)?;
            config = group::join(&config, number, 2);
        }
        start_node(&mut cluster, number, subject, PROXY, &config)?;
    }
    Ok(cluster)
}

/// Waits until a database is synced with the others.
fn wait_synced(cluster: &Cluster, number: usize) -> Result<(), LabError> {
    let is_synced = || query(cluster, number, STATE).is_ok_and(|it| it.trim() == "Synced");
    cluster.until(&format!("the database on n{number} is synced"), is_synced)
}

/// Queries a database from its own machine.
fn query(cluster: &Cluster, number: usize, sql: &str) -> Result<String, LabError> {
    cluster
        .lab()
        .node(number)
        .run_with_input(&["mariadb", "--socket=/var/lib/mysql/mysqld.sock", "-NB"], sql)
}

pub(super) fn play(cluster: &mut Cluster, narrator: &mut Narrator<'_>) -> Result<(), LabError> {
    narrator.step("An application writes")?;
    let started = cluster.program(1, "keepalived")?.started();
    let held = cluster.wait_holder(1, VIP.into(), started)?;
    let application = Visitor::start(cluster.lab(), cluster.lab().client(), PAUSE, write);
    let mut used = wait_for_writes(cluster, &application, held)?;
    used.iter_mut().for_each(|it| it.truncate(2));
    used.sort();
    used.dedup();
    narrator.line(&format!(
        "mysql -h {VIP} -P 3030: the proxy on n1 forwards to {}.",
        used.join(", ")
    ))?;
    narrator.line(&describe_impact(&application, held))?;
    let mut browser = Browser::new((VIP, 9000).into()).at("/stats");
    let page = cluster.lab().client().run(move || browser.page());
    if !page.as_ref().is_ok_and(|page| page.contains("mariadb")) {
        return Err(
            cluster.timeout_error(&format!("the stats page lists mariadb, but it is {page:?}"))
        );
    }
    narrator.line(&format!("Stats page: http://{VIP}:9000/stats"))?;

    if group::runs_on(cluster, 2) {
        narrator.step("n1 hands over during a transaction")?;
        hand_over(cluster, &application, narrator)?;
    }

    narrator.step("The database on n3 is killed")?;
    let killed = cluster.lab().now();
    cluster.program(3, "mariadbd")?.kill_tree();
    wait_for_writes(cluster, &application, killed)?;
    narrator.line("The other databases detect the failure and continue.")?;
    narrator.line(&describe_impact(&application, killed))?;
    cluster.restart(3, "mariadbd")?;
    wait_synced(cluster, 3)?;

    narrator.step("The proxy on n1 is killed")?;
    let killed = cluster.lab().now();
    cluster.program(1, "haproxy")?.kill_tree();
    let taken = cluster.wait_holder(2, VIP.into(), killed)?;
    wait_for_writes(cluster, &application, taken)?;
    narrator
        .line("`killall -0 haproxy` fails twice, so n1's priority drops by 20. n2 takes the")?;
    narrator.line(&format!("address {} after the kill.", span(taken - killed)))?;
    narrator.line(&describe_impact(&application, killed))?;
    let restarted = cluster.lab().now();
    cluster.restart(1, "haproxy")?;
    let back = cluster.wait_holder(1, VIP.into(), restarted)?;
    wait_for_writes(cluster, &application, back)?;

    narrator.step("n1 is powered off, with its database")?;
    let off = cluster.power_off(1)?;
    let taken = cluster.wait_holder(2, VIP.into(), off)?;
    wait_for_writes(cluster, &application, taken)?;
    narrator.line(&format!("n2 has the address after {}.", span(taken - off)))?;
    narrator.line(&describe_impact(&application, off))?;

    narrator.step("Was any row lost?")?;
    let rows = application.responses();
    drop(application);
    let all = query(cluster, 2, "SELECT CONCAT(node, ' ', id) FROM shop.orders")?;
    let all: HashSet<&str> = all.lines().collect();
    let lost: Vec<&String> = rows.iter().filter(|row| !all.contains(row.as_str())).collect();
    if !lost.is_empty() {
        return Err(
            cluster.timeout_error(&format!("all {} rows exist; missing: {lost:?}", lost.len()))
        );
    }
    narrator.line(&format!("No: all {} committed rows exist.", rows.len()))
}

fn hand_over(
    cluster: &Cluster,
    application: &Visitor,
    narrator: &mut Narrator<'_>,
) -> Result<(), LabError> {
    const INSERT: &str = "BEGIN; INSERT INTO shop.orders (node) VALUES ('handover');";
    const COUNT: &str = "SELECT COUNT(*) FROM shop.orders WHERE node = 'handover';";
    let failed = |source| LabError::Io { what: "keep a transaction open".into(), source };
    let start = || client(60).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
    let mut session = cluster.lab().client().run(start).map_err(failed)?;
    let mut run = |sql: &str| {
        let rows = execute(&mut session, &format!("{sql} {COUNT}")).map_err(failed)?;
        match rows.trim() {
            "1" => Ok(()),
            _ => Err(cluster.timeout_error(&format!("the session has its row after `{sql}`"))),
        }
    };
    run(INSERT)?;
    narrator.line(&format!("mysql> {INSERT}"))?;
    let started = cluster.lab().now();
    narrator.command(cluster, 1, "handover VI_1")?;
    wait_for_writes(cluster, application, cluster.wait_holder(2, VIP.into(), started)?)?;
    run("COMMIT;")?;
    narrator.line("mysql> COMMIT;")?;
    session.wait().map_err(failed)?;
    let has_row = || query(cluster, 3, COUNT).is_ok_and(|rows| rows.trim() == "1");
    cluster.until("the committed row is on n3", has_row)?;
    narrator.line("The transaction has committed: n2 forwarded its connection to n1.")?;
    let undone = cluster.lab().now();
    narrator.command(cluster, 1, "handover VI_1 --undo")?;
    wait_for_writes(cluster, application, cluster.wait_holder(1, VIP.into(), undone)?)?;
    narrator.line(&describe_impact(application, started))
}

/// Sends statements that return one row to a running client, and reads that row. It is empty if the client has failed.
fn execute(session: &mut Child, sql: &str) -> io::Result<String> {
    let pipes = session.stdin.as_mut().zip(session.stdout.as_mut());
    let (input, output) = pipes.ok_or(io::ErrorKind::BrokenPipe)?;
    writeln!(input, "{sql}")?;
    let mut row = String::new();
    BufReader::new(output).read_line(&mut row)?;
    Ok(row)
}

/// Waits until the application has written 30 rows after `since`, and returns them.
fn wait_for_writes(
    cluster: &Cluster,
    application: &Visitor,
    since: Duration,
) -> Result<Vec<String>, LabError> {
    application.next(30, since, LIMIT).ok_or_else(|| {
        let error = application.last_error().unwrap_or_default();
        cluster.timeout_error(&format!("the application writes 30 rows ({error})"))
    })
}

fn describe_impact(application: &Visitor, since: Duration) -> String {
    let impact = application.impact(since);
    let failed = match impact.failed {
        0 => "No write failed".to_owned(),
        1 => "1 write failed".to_owned(),
        many => format!("{many} writes failed"),
    };
    format!("{failed}; the longest gap between writes was {}.", span(impact.longest))
}

/// A client of the virtual IP that never reconnects, and is ended after `seconds`.
fn client(seconds: u32) -> Command {
    let mut command = Command::new("timeout");
    command.args([&seconds.to_string(), "mariadb", "--no-defaults", "-h", &VIP.to_string()]);
    command.args(["-P", "3030", "-u", "app", "-plab", "-NB", "--unbuffered", "--skip-reconnect"]);
    command
}

/// Inserts one row. Returns the name of the database that took it, and the row's id.
fn write() -> Result<String, String> {
    let output = client(10).args(["-e", WRITE]).output().map_err(|error| error.to_string())?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}
