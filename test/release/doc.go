// Package release has the tests of clusters that need other programs than PostgreSQL: Jaeger,
// SeaweedFS and Chromium. The first run builds or installs Jaeger and SeaweedFS. make test-release
// runs these tests.
package release
