package config

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"net"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/waybill-mq/waybill/internal/config/brokerurl"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// atSignAfterHost matches a URL in which part of a password may have been parsed as the host
// or path, both of which are printed.
var atSignAfterHost = regexp.MustCompile(`://.*[/?#].*@`)

// brokerURLKey returns the key for a URL that may list several addresses of one broker.
func brokerURLKey(name, defaultURL, scheme, tlsScheme, doc string) Key {
	checkOne := urlValidator(defaultURL, scheme, tlsScheme)
	return Key{
		Name: name, Default: defaultURL, Secret: true, Doc: doc + " For failover, list several host:port addresses, separated by commas.",
		Check: func(text string) error {
			urls := brokerurl.Split(text)
			for i, one := range urls {
				if err := checkOne(one); err != nil && len(urls) == 1 {
					return err
				} else if err != nil {
					return fmt.Errorf("%w; list several addresses as host1:port,host2:port", err)
				}
				if at, _ := parseURL(one); len(urls) > 1 && strings.HasSuffix(at.Host, ":") || slices.Contains(urls[:i], one) {
					return errors.New("must list each address once, as in host1:port,host2:port, and give the scheme only at the start")
				}
			}
			return nil
		},
	}
}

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
// hosts and ports) and the path. The hosts are sorted, so their order does not affect the result.
// For a host without a port, it uses the port tls for a TLS scheme and the port plain otherwise.
func splitURL(key, address, plain, tls string) (server, path string, err error) {
	var hosts []string
	for _, one := range brokerurl.Split(address) {
		at, err := parseURL(one)
		if err != nil {
			return "", "", protocol.Errorf(protocol.CodeInvalidArgs, "%s is not a valid URL", key)
		}
		port := plain
		if isTLS[at.Scheme] {
			port = tls
		}
		server, path = at.Scheme+"://", at.Path
		hosts = append(hosts, net.JoinHostPort(at.Hostname(), cmp.Or(at.Port(), port)))
	}
	slices.Sort(hosts)
	return server + strings.Join(hosts, ","), path, nil
}

// locationsOverlap reports whether two results of BrokerLocation refer to the same broker: they
// have an address in common and are otherwise equal.
func locationsOverlap(a, b string) bool {
	others := brokerurl.Split(b)
	return slices.ContainsFunc(brokerurl.Split(a), func(one string) bool { return slices.Contains(others, one) })
}

var isTLS = map[string]bool{"amqps": true, "stomps": true, "rediss": true, "pulsar+ssl": true}
