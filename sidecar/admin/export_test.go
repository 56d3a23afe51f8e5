package admin

// ShutdownWait lets the tests of package admin_test change shutdownWait.
var ShutdownWait = &shutdownWait
