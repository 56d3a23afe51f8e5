package config

import "errors"

const enforcementKey = "enforce_pg_hba"

// decidesEnforcement reports whether there is a record with a value for enforce_pg_hba. Release 0.9 stores false as absence.
func (r *Record) decidesEnforcement() bool { return r != nil && r.Settings.EnforcePgHBA != nil }

// Unstated returns a fault for each choice that the file must make before the sidecar starts, because a default
// would either leave the region open or lock its clients out. upgraded says that the region was set up by a release
// which did not enforce pg_hba.conf by default. The record may be nil.
//
// deploy/package/scripts/preinstall.sh asks for the same keys.
func (c *Config) Unstated(upgraded bool, record *Record) error {
	file := "region.yaml"
	if c.source != nil {
		file = c.source.path
	}
	var faults []error
	if !c.TLS.Enabled() && !c.TLS.Insecure {
		faults = append(faults, &Fault{File: file, Key: "tls.insecure", Text: "missing; without certificates, anyone who can reach the sidecar's ports can read and change everything. " +
			`Give tls.ca, tls.cert and tls.key, or accept that with the line "tls: {insecure: true}" (docs/guides/security.md)`})
	}
	if upgraded && !c.statesEnforcement && !record.decidesEnforcement() {
		faults = append(faults, &Fault{File: file, Key: enforcementKey, Text: "missing; without it, earlier releases have admitted a role's password from any address. " +
			`Add lines for your applications to pg_hba.conf, reload the server, and write "enforce_pg_hba: true" here; or write "enforce_pg_hba: false" to go on as before (docs/guides/security.md#pg_hbaconf)`})
	}
	return errors.Join(faults...)
}
