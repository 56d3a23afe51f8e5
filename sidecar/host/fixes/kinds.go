package fixes

import "slices"

// Kind is what a fix does. Its value is the template of its text, in which {name} stands for an argument.
type Kind string

// Fixes that show more.
const (
	ShowLog          Kind = "journalctl -u quorate -n 50"
	ShowRecentLog    Kind = "journalctl -u quorate --since -{minutes}min"
	SearchLog        Kind = "journalctl -u quorate --grep '{pattern}' -n 50"
	SearchServerLog  Kind = "grep -r '{pattern}' /var/log/postgresql"
	ShowServerLoad   Kind = "systemctl status postgresql; top"
	CheckNetwork     Kind = "journalctl -u quorate -n 50 # then check the network and the firewalls between this region's listen.peer and the other regions"
	CheckServer      Kind = "sudo -u postgres quorate check --config /etc/quorate/region.yaml"
	ShowAuthority    Kind = "sha256sum /etc/quorate/ca.crt"
	ShowCertificates Kind = "paxosctl cert show /etc/quorate/*.crt"
)

// Fixes that start, stop or remove a program. Those that revive one first show why it does not run.
const (
	StartSidecar   Kind = "systemctl start quorate"
	ReviveSidecar  Kind = "systemctl status quorate; journalctl -u quorate -n 50; systemctl start quorate"
	RestartSidecar Kind = "systemctl restart quorate"
	StopForUpgrade Kind = "systemctl stop quorate # on that machine, before you install the new package there"
	StartServer    Kind = "systemctl start postgresql"
	ReviveServer   Kind = "systemctl status postgresql; systemctl start postgresql # if it runs: correct the port in postgres.dsn in /etc/quorate/region.yaml"
	RestartServer  Kind = "systemctl restart postgresql"
	ReloadServer   Kind = "systemctl reload postgresql"
	DisableRegion  Kind = "systemctl disable --now quorate postgresql"
	Uninstall      Kind = "systemctl disable --now quorate && sudo -u postgres quorate uninstall --config /etc/quorate/region.yaml"
)

// Fixes that install something.
const (
	UpgradeSidecar     Kind = "apt install ./quorate_VERSION_amd64.deb && systemctl restart quorate"
	UpgradeServerMinor Kind = "apt install --only-upgrade 'postgresql-*' && systemctl restart postgresql"
	UpgradeServerMajor Kind = `apt install postgresql-MAJOR # then see "Upgrade PostgreSQL to a major version" in docs/guides/maintenance.md`
	InstallPrograms    Kind = "apt install postgresql-client-{major} # or name its directory in postgres.bin_dir in /etc/quorate/region.yaml"
	LoadBBR            Kind = "sudo modprobe tcp_bbr && echo tcp_bbr | sudo tee /etc/modules-load.d/bbr.conf && sudo systemctl restart quorate"
)

// Fixes that change a region's files.
const (
	CorrectConfig    Kind = "sudoedit /etc/quorate/region.yaml"
	EditConfig       Kind = "sudoedit /etc/quorate/region.yaml # {instruction}"
	AddSetting       Kind = "echo '{line}' >>/etc/quorate/region.yaml"
	RefusePlain      Kind = "sed -i '/allow_plain/d' /etc/quorate/region.yaml && systemctl restart quorate"
	CorrectDSN       Kind = "correct postgres.dsn in /etc/quorate/region.yaml, then run systemctl restart quorate"
	MoveDataDir      Kind = "systemctl stop quorate; mv {directory} {directory}.old"
	PermitCreation   Kind = "sudo install -d -m 0700 -o postgres {directory} && sudo touch {file}"
	RenewCertificate Kind = "paxosctl cert renew --ca-dir ca {region}/{region}.crt"
)

// Fixes that run a program on the machine of a region. Each kind covers the first words, and any further arguments
// follow it as text. Sentences name these programs too, so they count as a fix only at the beginning of a text.
const (
	RunPsql     Kind = "psql {option}"
	RunPaxosctl Kind = "paxosctl {command}"
	ShowFile    Kind = "less {file}"
	ShowDisks   Kind = "df -h"
)

// The kinds are tried in this order, so one whose text begins with that of another comes before it.
var (
	anywhere = []Kind{
		CheckNetwork, ShowLog, ShowRecentLog, SearchLog, SearchServerLog, ShowServerLoad, CheckServer, ShowAuthority, ShowCertificates,
		StartSidecar, ReviveSidecar, RestartSidecar, StopForUpgrade, StartServer, ReviveServer, RestartServer, ReloadServer, DisableRegion, Uninstall,
		UpgradeSidecar, UpgradeServerMinor, UpgradeServerMajor, InstallPrograms, LoadBBR,
		EditConfig, CorrectConfig, AddSetting, RefusePlain, CorrectDSN, MoveDataDir, PermitCreation, RenewCertificate,
	}
	all = slices.Concat(anywhere, []Kind{RunPsql, RunPaxosctl, ShowFile, ShowDisks})
)

// All lists the kinds.
func All() []Kind { return slices.Clone(all) }
