package main

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"

	"golang.org/x/mod/module"
	"golang.org/x/mod/semver"
)

// modulePrefix followed by a directory of the repository is the path of the module in that directory.
const modulePrefix = "github.com/waybill-mq/waybill/"

// plan lists the modules of one release.
type plan struct {
	version string           // without the prefix "v"
	service string           // empty if everything is released
	modules []module.Version // each module follows the modules that it requires
}

// newPlan validates the version and the optional service, and selects the modules of the checkout in root.
//
// A service that is released alone needs pkg and internal from its own commit. They get a prerelease
// version that names the service, such as v0.1.1-router, which `go get` does not offer as an upgrade.
func newPlan(root, version, service string) (plan, error) {
	if err := validateVersion(version); err != nil {
		return plan{}, err
	}
	services, err := fs.Glob(os.DirFS(root), "services/*/go.mod")
	if err != nil || len(services) == 0 {
		return plan{}, fmt.Errorf("%s contains no services: run `make release` in the root of the repository", root)
	}
	for i, file := range services {
		services[i] = path.Base(path.Dir(file))
	}
	libraryVersion := version
	if service != "" {
		if !slices.Contains(services, service) {
			return plan{}, fmt.Errorf("unknown SERVICE %q: use one of %s, or omit it to release everything", service, strings.Join(services, ", "))
		}
		services, libraryVersion = []string{service}, version+"-"+service
	}
	p := plan{version: version, service: service}
	p.add("pkg", libraryVersion)
	p.add("internal", libraryVersion)
	for _, name := range services {
		p.add("services/"+name, version)
	}
	if service == "" {
		p.add("cmd/waybill", version)
		p.add("pkg/s3blob", version)
	}
	return p, nil
}

func validateVersion(version string) error {
	switch v := "v" + version; {
	case version == "":
		return errors.New("VERSION is required, as in `make release VERSION=0.1.0`")
	case semver.Canonical(v) != v, module.IsPseudoVersion(v):
		return fmt.Errorf(`invalid VERSION %q: use a semantic version without a leading "v" or build metadata, such as 0.1.0 or 0.2.0-rc.1`, version)
	case semver.Major(v) != "v0" && semver.Major(v) != "v1":
		return fmt.Errorf("invalid VERSION %q: Go requires module paths that end in /%s for this major version", version, semver.Major(v))
	}
	return nil
}

func (p *plan) add(dir, version string) {
	p.modules = append(p.modules, module.Version{Path: modulePrefix + dir, Version: "v" + version})
}

// tags returns the git tags from which Go resolves the modules.
func (p *plan) tags() []string {
	tags := make([]string, len(p.modules))
	for i, m := range p.modules {
		tags[i] = moduleDir(m) + "/" + m.Version
	}
	return tags
}

func moduleDir(m module.Version) string { return strings.TrimPrefix(m.Path, modulePrefix) }
