package standby

import "quorate/test/skip"

// The cluster of this package has generated conversations.
func init() { skip.Package(skip.Generated) }
