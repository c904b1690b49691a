//! `global`: the daemon, its mail settings, and the settings common to all roles.

use std::net::{IpAddr, Ipv4Addr};

use keepalived_conf::model::Model;
use keepalived_conf::model::global::{FlushOnStop, Mail};

use super::table::{Column, Key, Objects, RowPosition, Table, column, objects};
use super::traps::router_id;
use super::values::{address, gauge, int, seconds, text, truth};
use super::{MibData, keepalived};

pub(super) fn tables() -> [Box<dyn Objects>; 3] {
    [objects::<Daemon>(), objects::<Mailing>(), objects::<Recipients>()]
}

struct Daemon;

impl Table for Daemon {
    const ENTRY: &'static [u32] = &keepalived![1];
    const COLUMNS: &'static [Column<Self>] = &[
        // version
        column(1, |_| text(concat!("Standfast ", env!("CARGO_PKG_VERSION")))),
        // routerId
        column(2, |model| text(&router_id(model))),
        // trapEnable
        column(4, |model| truth(model.global.snmp.traps)),
        // linkBeat
        column(5, |model| int(if model.global.linkbeat_polling { 2 } else { 1 })),
        // lvsFlush
        column(6, |model| truth(model.global.lvs.flush)),
        // ipvs64BitStats
        column(7, |_| truth(true)),
        // netNamespace
        column(8, |model| text(model.global.net_namespace.as_deref().unwrap_or_default())),
        // dbus
        column(9, |model| truth(model.global.dbus.enabled)),
        // dynamicInterfaces
        column(10, |model| truth(model.global.dynamic_interfaces.is_some())),
        // lvsFlushOnStop
        column(11, |model| match model.global.lvs.flush_on_stop {
            Some(FlushOnStop::All) => int(1),
            None => int(2),
            Some(FlushOnStop::Own) => int(3),
        }),
    ];
    type Row<'a> = &'a Model;

    fn keys(_: &MibData) -> Vec<Key> {
        vec![Key::new([0], [0; 3])]
    }

    fn row(data: &MibData, _: RowPosition) -> Option<&Model> {
        Some(&data.model)
    }
}

/// `mail`
struct Mailing;

impl Mailing {
    /// The server's address; unspecified for a host name, which the roles resolve for each mail.
    fn server(mail: &Mail) -> IpAddr {
        let host = mail.server.as_ref().and_then(|(host, _)| host.parse().ok());
        host.unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED))
    }
}

impl Table for Mailing {
    const ENTRY: &'static [u32] = &keepalived![1, 3];
    const COLUMNS: &'static [Column<Self>] = &[
        // smtpServerAddressType
        column(1, |mail| super::values::address_type(Self::server(mail))),
        // smtpServerAddress
        column(2, |mail| address(Self::server(mail))),
        // smtpServerTimeout
        column(3, |mail| seconds(mail.timeout)),
        // emailFrom
        column(4, |mail| text(mail.from.as_deref()?)),
        // smtpServerPort
        column(6, |mail| gauge(mail.server.as_ref().map_or(0, |(_, port)| *port))),
        // smtpEmailFaults
        column(7, |mail| truth(!mail.no_faults)),
        // smtpEmailSmtpAlert
        column(8, |mail| int(mail.alert.map_or(3, |on| if on { 1 } else { 2 }))),
        // smtpEmailSmtpAlertVrrp
        column(9, |mail| int(mail.alert_vrrp.map_or(3, |on| if on { 1 } else { 2 }))),
        // smtpEmailSmtpAlertChecker
        column(10, |mail| int(mail.alert_checker.map_or(3, |on| if on { 1 } else { 2 }))),
    ];
    type Row<'a> = &'a Mail;

    fn keys(_: &MibData) -> Vec<Key> {
        vec![Key::new([0], [0; 3])]
    }

    fn row(data: &MibData, _: RowPosition) -> Option<&Mail> {
        Some(&data.model.global.mail)
    }
}

/// `emailTable`
struct Recipients;

impl Table for Recipients {
    const ENTRY: &'static [u32] = &keepalived![1, 3, 5, 1];
    const COLUMNS: &'static [Column<Self>] = &[
        // emailAddress
        column(2, |address| text(address)),
    ];
    type Row<'a> = &'a str;

    fn keys(data: &MibData) -> Vec<Key> {
        Key::numbered(data.model.global.mail.recipients.len())
    }

    fn row(data: &MibData, [at, ..]: RowPosition) -> Option<&str> {
        data.model.global.mail.recipients.get(at).map(String::as_str)
    }
}
