package daemon

import (
	"runtime/debug"
	"strings"
)

// Version returns the Waybill version of the running program, such as 0.1.0. It returns linked, the
// value that the build set with -ldflags, unless that is empty. Otherwise it returns the version of
// the module that `go install` or `go get` downloaded, or "dev" for a build from a checkout.
func Version(linked string) string {
	if linked != "" {
		return linked
	}
	info, _ := debug.ReadBuildInfo()
	return moduleVersion(info)
}

// moduleVersion returns the version of the first downloaded Waybill module. That is the main module of
// a Waybill program, or cmd/waybill in a program that embeds a mesh, because Deps is sorted by path.
func moduleVersion(info *debug.BuildInfo) string {
	if info != nil {
		for _, m := range append([]*debug.Module{&info.Main}, info.Deps...) {
			if strings.HasPrefix(m.Path, "github.com/waybill-mq/waybill/") && m.Sum != "" {
				return strings.TrimPrefix(m.Version, "v")
			}
		}
	}
	return "dev"
}
