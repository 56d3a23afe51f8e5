package adminserver

// ShutdownWait lets the tests of package adminserver_test change shutdownWait.
var ShutdownWait = &shutdownWait
