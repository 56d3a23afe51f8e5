package gateway

import "quorate/sidecar/pgwire"

// wrappedMarker is in the greeting of a session with the replicated database. A witness's gateway does not
// know that database's name.
var wrappedMarker = pgwire.Frame(pgwire.ParameterStatus, []byte("quorate.wrapped\x00on\x00"))

func calledByNumber() *refusal {
	r := refuse(codeNotSupported, "a function that writes large objects or logical messages cannot be replicated if it is called by its built-in OID")
	r.detail = "The function was not called."
	r.hint = "Use a driver that looks the OID up in pg_proc by the function's name, as libpq and JDBC do, or call the function in SQL."
	return r
}
