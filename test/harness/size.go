//go:build !integration

package harness

const routerShards = 4

// Size returns its first argument in `make test`, and its second with the build tag "integration".
func Size(small, _ int) int { return small }
