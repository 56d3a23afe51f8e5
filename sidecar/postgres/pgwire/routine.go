package pgwire

// WaitingRoutine is the server's function in which a COMMIT waits. The warning of a cancelled wait
// names it in every language, which the sidecar's test commit tries.
const WaitingRoutine = "SyncRepWaitForLSN"
