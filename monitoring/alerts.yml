# Alert rules for Prometheus. They use the metrics of the API (docs/api.md) and of the proxy's exporter
# (`http-request use-service prometheus-exporter`), whose names are HAProxy's.
#
# Several groups of nodes may have instances of the same name, such as VI_1. The label `cluster` keeps them apart: give
# it to the targets of each group (docs/monitoring.md). With one group it is not needed.
groups:
  - name: standfast
    interval: 10s
    rules:
      - alert: StandfastDown
        expr: up{job="standfast"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }}: nobody answers for Standfast"
          action: "systemctl status standfast keepalived; journalctl -u standfast -u keepalived -n 50"

      - alert: VirtualIpWithoutMaster
        expr: sum by (cluster, vrrp_instance) (standfast_vrrp_state{state="MASTER"}) == 0
        for: 20s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.vrrp_instance }}: no node has the virtual IP"
          action: "standfast explain {{ $labels.vrrp_instance }}, on each node"

      # A machine that has died counts as MASTER until its next scrape has timed out: for up to 20 s.
      # One MASTER that knows of another is enough: the other may run Keepalived, and have no metrics.
      - alert: VirtualIpWithTwoMasters
        expr: >
          sum by (cluster, vrrp_instance) (standfast_vrrp_state{state="MASTER"}) > 1
          or sum by (cluster, vrrp_instance) (standfast_vrrp_two_masters) > 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.vrrp_instance }}: several nodes have the virtual IP at once"
          action: "standfast status and standfast doctor, on each node; docs/troubleshooting.md, Both nodes have the address"

      # It goes on with its adverts, so that no other node takes over.
      - alert: MasterWithoutVirtualIp
        expr: standfast_vrrp_addresses_missing > 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.vrrp_instance }}: {{ $labels.instance }} is MASTER, but lacks a virtual IP"
          action: "standfast explain {{ $labels.vrrp_instance }}"

      - alert: VirtualIpChangesOften
        expr: changes(standfast_vrrp_last_transition_seconds[10m]) > 4
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.vrrp_instance }} changes its state again and again on {{ $labels.instance }}"
          action: "standfast events {{ $labels.vrrp_instance }}"

      - alert: VirtualIpWithoutBackup
        expr: standfast_vrrp_state{state="FAULT"} == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.vrrp_instance }}: {{ $labels.instance }} could not take over (FAULT)"
          action: "standfast explain {{ $labels.vrrp_instance }}"

      # With a weight there is no FAULT, and a single node that announces nothing has none either. Leave out what is
      # meant to fail on the BACKUP, or with `reverse`: standfast_tracker_up{name!="is_primary"}.
      - alert: TrackerDown
        expr: standfast_tracker_up == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: the tracked {{ $labels.kind }} {{ $labels.name }} is down"
          action: "standfast status"

      - alert: VirtualIpNotAnnounced
        expr: sum by (cluster, announce_instance) (standfast_announced) == 0
        for: 10s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.announce_instance }}: no node announces the virtual IP to the routers"
          action: "standfast status, on each node"

      - alert: AnnouncedWithoutVirtualIp
        expr: standfast_announce_addresses_missing > 0
        for: 30s
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.announce_instance }}: {{ $labels.instance }} is announced, but lacks a virtual IP"
          action: "standfast explain {{ $labels.announce_instance }}"

      - alert: ReloadRefused
        expr: standfast_reload_refused == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: the last configuration was refused, the one before is in force"
          action: "standfast check"

      # Its metrics are missing meanwhile, so that the other rules say nothing of it.
      - alert: RoleDown
        expr: standfast_role_up == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }}: the {{ $labels.role }} role does not run, or does not answer"
          action: "standfast status; journalctl -u standfast -u keepalived -n 50"

      # An empty file, or an `include` that finds nothing: there are no metrics for the other rules.
      - alert: NothingConfigured
        expr: standfast_config_generation unless ignoring (role) standfast_role_up{role=~"failover|balancer"}
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }}: keepalived.conf gives it no virtual IP or server"
          action: "standfast check"

      - alert: NodeUnfit
        expr: standfast_unfit == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} lacks IPVS, an interface or a tracked check, and takes over only as a last resort"
          action: "standfast status"

      - alert: RoleCrashed
        expr: increase(standfast_role_crashes_total[10m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: the {{ $labels.role }} role crashed and was started again"
          action: "journalctl -u standfast -u keepalived; please report it"

      - alert: VirtualServerDown
        expr: standfast_virtual_server_up == 0
        for: 10s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.virtual_server }} has too few real servers, or is not in the kernel"
          action: "standfast status; standfast server list"

      - alert: RealServerDown
        expr: standfast_real_server_up == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.real_server }} of {{ $labels.virtual_server }} fails its checks"
          action: "standfast explain {{ $labels.real_server }}"

  - name: standfast-proxy
    interval: 10s
    rules:
      - alert: ProxyDown
        expr: up{job="standfast-proxy"} == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }}: the proxy does not answer"
          action: "systemctl status standfast-proxy haproxy"

      # A worker that dies is replaced before a scrape fails. Reloads count only if they start a process (-sf, new-worker).
      - alert: ProxyRestartsOften
        expr: changes(haproxy_process_start_time_seconds[10m]) > 2
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: the proxy starts anew again and again"
          action: "standfast timeline; journalctl -u standfast-proxy -u haproxy"

      # The other threads answer the scrapes.
      - alert: ProxyStalled
        expr: standfast_proxy_stalled == 1
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }}: a thread of the proxy stands still, and its clients get no answer"
          action: "standfast status; a reload starts another worker"

      - alert: BackendWithoutServers
        expr: haproxy_backend_status{state="DOWN"} == 1
        for: 10s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.proxy }} on {{ $labels.instance }} has no server left: clients get 503"
          action: "standfast status, or the statistics page"

      - alert: BackendServerDown
        expr: haproxy_server_status{state="DOWN"} == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.server }} of {{ $labels.proxy }} fails the checks of {{ $labels.instance }}"
          action: "standfast top, or the statistics page"

      # Servers without `check` are never down, and mode tcp has no answers of 5xx.
      - alert: ManyFailedConnections
        expr: rate(haproxy_backend_connection_errors_total[5m]) / rate(haproxy_backend_sessions_total[5m]) > 0.05
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.proxy }} on {{ $labels.instance }}: one client in twenty gets no connection to a server"
          action: "standfast top, or the statistics page"

      - alert: ManyServerErrors
        expr: >
          sum by (cluster, instance, proxy) (rate(haproxy_frontend_http_responses_total{code="5xx"}[5m]))
          / sum by (cluster, instance, proxy) (rate(haproxy_frontend_http_responses_total[5m])) > 0.05
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.proxy }} on {{ $labels.instance }} answers one request in twenty with an error"
          action: "the log's termination letters, explained by: standfast explain"

      - alert: ProxyNearlyFull
        expr: haproxy_process_current_connections / haproxy_process_max_connections > 0.8
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: four fifths of maxconn are in use; after that clients wait"
          action: "raise maxconn in the section global, and LimitNOFILE= of the service"

      - alert: FrontendNearlyFull
        expr: haproxy_frontend_current_sessions / haproxy_frontend_limit_sessions > 0.8
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.proxy }} on {{ $labels.instance }}: four fifths of its maxconn are in use; after that clients wait"
          action: "raise maxconn of the frontend, or in the section defaults"
