// Package kubernetes tests the Helm chart in deploy/kubernetes without a container engine.
//
//   - TestChart renders drawn values, and checks the chart's rules on each result. TestMutants puts
//     bugs into the chart that these checks must find.
//   - TestRenderedRegions runs rendered pods as processes, with other addresses and directories only.
//   - TestAPIServer, with -kubernetes.server, installs and upgrades the chart in a real API server on
//     loopback. Controllers make its pods and claims, but there is no node, so no pod runs.
//
// fetch.sh gets the programs. run.sh is the only test with real pods.
package kubernetes
