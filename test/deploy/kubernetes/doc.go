// Package kubernetes installs the Helm chart in a real cluster and disrupts it under load. Run it with
// `make test-kubernetes`. docs/development/testing.md describes the variables that select the cluster.
package kubernetes
