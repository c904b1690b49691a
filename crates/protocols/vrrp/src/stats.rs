//! Counters of a virtual router: those of Keepalived's statistics, and some of our own.

use serde::{Deserialize, Serialize};

use crate::event::{Cause, Rejection};

/// Counters of a virtual router since it was first configured, and what SNMP shows beside them. They only
/// grow, except through [`Engine::clear_statistics`](crate::Engine::clear_statistics). The serialized
/// names are the keys of `keepalived.json`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Statistics {
    /// Received adverts for this router, including rejected ones.
    pub advert_rcvd: u64,
    /// Adverts sent (one for each unicast peer).
    pub advert_sent: u64,
    /// Number of changes to MASTER.
    pub become_master: u64,
    /// Number of changes from MASTER.
    pub release_master: u64,
    /// Wrong length.
    pub packet_len_err: u64,
    /// A different v2 or v3 interval.
    pub advert_interval_err: u64,
    /// TTL or hop limit outside the limits.
    pub ip_ttl_err: u64,
    /// Not an advertisement.
    pub invalid_type_rcvd: u64,
    /// A different address list.
    pub addr_list_err: u64,
    /// Invalid authentication type.
    pub invalid_authtype: u64,
    /// A different authentication type.
    pub authtype_mismatch: u64,
    /// Wrong password, AH value or AH sequence.
    pub auth_failure: u64,
    /// `auth_hmac` trailer missing.
    pub auth_ext_missing: u64,
    /// `auth_hmac` trailer malformed.
    pub auth_ext_malformed: u64,
    /// `auth_hmac` key unknown.
    pub auth_ext_unknown_key: u64,
    /// `auth_hmac` code wrong.
    pub auth_ext_invalid_hmac: u64,
    /// `auth_hmac` stamp outside the window.
    pub auth_ext_stale: u64,
    /// `auth_hmac` stamp seen before.
    pub auth_ext_replay: u64,
    /// Adverts of priority 0 received.
    pub pri_zero_rcvd: u64,
    /// Adverts of priority 0 sent.
    pub pri_zero_sent: u64,
    /// A different version.
    pub version_err: u64,
    /// Wrong checksum.
    pub checksum_err: u64,
    /// Unicast where multicast is configured or vice versa, or from an unknown peer.
    pub sender_err: u64,
    /// Why it became MASTER the last time.
    pub master_reason: MasterReason,
    /// What was wrong with the last rejected advert.
    pub last_error: LastError,
}

/// Why a router became MASTER, as defined for SNMP (RFC 6527, `vrrpv3StatisticsNewMasterReason`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MasterReason {
    /// It has never been MASTER.
    #[default]
    NotMaster,
    /// The master had resigned.
    Priority,
    /// The master had a lower priority.
    Preempted,
    /// The master stopped sending adverts.
    MasterNoResponse,
}

/// What was wrong with an advert, as defined for SNMP (RFC 2787, `vrrpTrapAuthErrorType`; RFC 6527,
/// `vrrpv3StatisticsProtoErrReason`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LastError {
    /// No error that the MIBs define.
    #[default]
    None,
    /// TTL or hop limit.
    Ttl,
    Version,
    Checksum,
    /// An invalid authentication type.
    AuthType,
    /// A different authentication type.
    AuthTypeMismatch,
    /// A wrong password, or a failed AH check.
    AuthFailure,
}

impl Statistics {
    /// Counts a rejected advert.
    pub(crate) fn count(&mut self, reason: &Rejection) {
        let counter = match reason {
            Rejection::Length { .. } => &mut self.packet_len_err,
            Rejection::Ttl { .. } => &mut self.ip_ttl_err,
            Rejection::Version { .. } => &mut self.version_err,
            Rejection::HmacMissing => &mut self.auth_ext_missing,
            Rejection::HmacMalformed => &mut self.auth_ext_malformed,
            Rejection::HmacUnknownKey { .. } => &mut self.auth_ext_unknown_key,
            Rejection::HmacInvalid => &mut self.auth_ext_invalid_hmac,
            Rejection::HmacStale { .. } => &mut self.auth_ext_stale,
            Rejection::HmacReplay => &mut self.auth_ext_replay,
            Rejection::AuthTypeInvalid { .. } => &mut self.invalid_authtype,
            Rejection::UnexpectedAh | Rejection::MissingAh | Rejection::AuthTypeMismatch { .. } => {
                &mut self.authtype_mismatch
            }
            Rejection::Password
            | Rejection::AhMalformed
            | Rejection::AhInvalid
            | Rejection::AhReplay { .. } => &mut self.auth_failure,
            Rejection::Interval { .. } => &mut self.advert_interval_err,
            Rejection::Type { .. } => &mut self.invalid_type_rcvd,
            Rejection::OtherGroup => &mut self.addr_list_err,
            Rejection::Checksum { .. } => &mut self.checksum_err,
            Rejection::MulticastUnexpected
            | Rejection::UnicastUnexpected
            | Rejection::UnknownPeer
            | Rejection::Source => &mut self.sender_err,
        };
        *counter += 1;
        self.last_error = match reason {
            Rejection::Ttl { .. } => LastError::Ttl,
            Rejection::Version { .. } => LastError::Version,
            Rejection::Checksum { .. } => LastError::Checksum,
            Rejection::AuthTypeInvalid { .. } => LastError::AuthType,
            Rejection::UnexpectedAh | Rejection::MissingAh | Rejection::AuthTypeMismatch { .. } => {
                LastError::AuthTypeMismatch
            }
            Rejection::Password
            | Rejection::AhMalformed
            | Rejection::AhInvalid
            | Rejection::AhReplay { .. } => LastError::AuthFailure,
            _ => LastError::None,
        };
    }

    /// Counts a change to MASTER.
    pub(crate) fn count_master(&mut self, cause: &Cause) {
        self.become_master += 1;
        self.master_reason = match cause {
            Cause::MasterResigned { .. } => MasterReason::Priority,
            Cause::Preempted { .. } | Cause::Reclaimed => MasterReason::Preempted,
            _ => MasterReason::MasterNoResponse,
        };
    }
}
