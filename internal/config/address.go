package config

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"net"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// decodeConfig decodes the config of a over the defaults in c. It reports false if a is not of the
// named kind or cannot be decoded.
func decodeConfig[C any](name string, a protocol.Adapter, c C) (C, bool) {
	if a.Name != name {
		return c, false
	}
	read := len(a.Config) == 0 || json.Unmarshal(a.Config, &c) == nil
	return c, read
}

// atSignAfterHost matches a URL in which part of a password may have been parsed as the host
// or path, both of which are printed.
var atSignAfterHost = regexp.MustCompile(`://.*[/?#].*@`)

// urlValidator returns a Key.Check function that accepts only URLs with one of the given schemes,
// or with any scheme if none is given.
func urlValidator(example string, schemes ...string) func(text string) error {
	return func(text string) error {
		if err := checkReferences(text, schemes == nil); err != nil {
			return err
		}
		at, err := parseURL(text)
		if strings.Contains(text, "@") && (err != nil || at.User == nil || atSignAfterHost.MatchString(text)) {
			return fmt.Errorf("must be a URL such as %s, with / ? # %% and @ in the password escaped as %%2F %%3F %%23 %%25 and %%40", example)
		}
		if err == nil {
			switch {
			case strings.Contains(at.Host, ","):
				return errors.New("URL lists several hosts: use a single host or a load balancer")
			case at.Port() != "" && !isPort(at.Port()):
				return fmt.Errorf("invalid port: must be a number from 1 to %d", math.MaxUint16) // The port is not quoted: in a URL without a host, it is really the password.
			case at.Hostname() != "" && (schemes == nil && at.Scheme != "" || slices.Contains(schemes, at.Scheme)):
				return nil
			}
		}
		return fmt.Errorf("must be a URL such as %s", example)
	}
}

func isPort(text string) bool {
	n, err := strconv.Atoi(text)
	return err == nil && n > 0 && n <= math.MaxUint16
}

// splitURL splits address, the value of the configuration key named key, into the server (scheme,
// host and port) and the path. If the URL has no port, it uses the port tls for a TLS scheme and
// the port plain otherwise.
func splitURL(key, address, plain, tls string) (server, path string, err error) {
	at, err := parseURL(address)
	if err != nil {
		return "", "", protocol.Errorf(protocol.CodeInvalidArgs, "%s is not a valid URL", key)
	}
	port := plain
	if isTLS[at.Scheme] {
		port = tls
	}
	return at.Scheme + "://" + net.JoinHostPort(at.Hostname(), cmp.Or(at.Port(), port)), at.Path, nil
}

var isTLS = map[string]bool{"amqps": true, "stomps": true, "rediss": true, "pulsar+ssl": true}
