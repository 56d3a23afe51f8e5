package internals

// sessionProbes are those that need several sessions, or the sidecar's own code.
var sessionProbes = []probe{}
