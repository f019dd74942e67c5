package driverutil

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/waybill-mq/waybill/internal/config/brokerurl"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/redact"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// URLSpec describes an option that holds a broker's URL.
type URLSpec struct {
	// Key is the name of the option, and Default is its value if it is not set.
	Key, Default string
	// Scheme and Port are the scheme and the default port without TLS.
	Scheme, Port string
	// TLSScheme and TLSPort are the scheme and the default port with TLS.
	TLSScheme, TLSPort string
	// Parameters lists the query parameters that the driver applies.
	Parameters []string
}

// Endpoints holds the addresses that a broker's URL lists, selects the one to use, and supplies the
// current password. It is safe for concurrent use.
type Endpoints struct {
	base   *Base
	config driver.Config
	spec   URLSpec
	urls   []*url.URL // one per address, each with a port

	current atomic.Int64 // the index of the address that worked last

	mu        sync.Mutex
	user      *url.Userinfo // the last credentials that could be read
	userStale bool          // the last attempt to read the credentials failed

	verifier  atomic.Pointer[Verifier] // checks an address before it is used, if set
	verifying KeyedMutex
	verified  atomic.Pointer[url.URL] // the element of urls that verifier accepted last
}

// NewEndpoints parses the option that spec describes. It returns INVALID_ARGS if the URL is invalid
// or has an unsupported parameter. Init must have been called.
func (b *Base) NewEndpoints(c driver.Config, spec URLSpec) (*Endpoints, error) {
	urls, err := spec.parse(c.Options)
	if err != nil {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "%s of broker %s %v", spec.Key, b.DisplayName, err)
	}
	return &Endpoints{base: b, config: c, spec: spec, urls: urls, user: urls[0].User}, nil
}

// parse returns one URL for each address in the option. Its errors contain no secret, and continue
// a sentence whose subject is the option.
func (s URLSpec) parse(options json.RawMessage) (urls []*url.URL, err error) {
	var all map[string]any
	err = driver.Config{Options: options}.Decode(&all)
	value, isSet := all[s.Key]
	text, _ := value.(string)
	if !isSet && err == nil {
		text = s.Default
	}
	for _, one := range brokerurl.Split(text) {
		at, err := url.Parse(one)
		if err != nil || at.Hostname() == "" || at.Scheme != s.Scheme && at.Scheme != s.TLSScheme {
			return nil, errors.New("is not a valid address (example: " + s.Default + ")")
		}
		port := s.Port
		if at.Scheme == s.TLSScheme {
			port = s.TLSPort
		}
		at.Host = net.JoinHostPort(at.Hostname(), cmp.Or(at.Port(), port))
		urls = append(urls, at)
	}
	return urls, s.checkParameters(urls[0].RawQuery)
}

// keyByParameter maps URL parameters of other clients to the options that replace them.
var keyByParameter = map[string]string{"cacertfile": "ca_file", "certfile": "cert_file", "keyfile": "key_file"}

func (s URLSpec) checkParameters(query string) error {
	for parameter := range strings.SplitSeq(query, "&") {
		name, value, _ := strings.Cut(parameter, "=")
		if _, err := url.ParseQuery(parameter); parameter == "" || err == nil && slices.Contains(s.Parameters, name) {
			continue
		}
		remedy := "remove it"
		if key := keyByParameter[name]; key != "" {
			remedy = "set the key " + key + " instead"
		} else if len(s.Parameters) > 0 {
			remedy += " (supported: " + strings.Join(s.Parameters, ", ") + ")"
		}
		if strings.Trim(value, "=") == "" { // the name may be a token
			name = redact.Mask
		}
		return errors.New("has the unsupported or malformed parameter " + name + "; " + remedy)
	}
	return nil
}

// String returns the scheme and all addresses, without credentials, path or parameters.
func (e *Endpoints) String() string {
	return e.urls[0].Scheme + "://" + strings.Join(e.Addresses(), ",")
}

// Addresses returns the host and port of every address, in the order of the URL.
func (e *Endpoints) Addresses() []string {
	all := make([]string, len(e.urls))
	for i, at := range e.urls {
		all[i] = at.Host
	}
	return all
}

// Current returns the host and port of the address that worked last, which is initially the first.
func (e *Endpoints) Current() string { return e.urls[e.current.Load()].Host }

// IsTLS reports whether the URL's scheme selects TLS.
func (e *Endpoints) IsTLS() bool { return e.urls[0].Scheme == e.spec.TLSScheme }

// URL returns the URL of the current address, with the current credentials. It must not be logged.
func (e *Endpoints) URL() *url.URL { return e.withUser(e.urls[e.current.Load()]) }

func (e *Endpoints) withUser(at *url.URL) *url.URL {
	result := *at
	result.User = e.User()
	return &result
}

// User returns the URL's credentials, or nil if it has none. It reads a referenced password again on
// every call. While that fails, it returns the previous password.
func (e *Endpoints) User() *url.Userinfo {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.config.Reload == nil || e.user == nil {
		return e.user
	}
	var urls []*url.URL
	options, err := e.config.Reload()
	if err == nil {
		urls, err = e.spec.parse(options)
	}
	switch {
	case err != nil && !e.userStale:
		e.base.Log.Warn("failed to reload the broker password; still using the previous one", "error", err)
	case err == nil && urls[0].User.String() != e.user.String():
		e.user = urls[0].User
		e.base.Log.Info("reloaded the broker password")
	}
	e.userStale = err != nil
	return e.user
}

// Try calls attempt with the URL of each address in turn, until one call succeeds. It starts with
// the address that worked last, so a driver does not return to a failed address while another one
// works. If ctx has a deadline, each attempt gets an equal share of the remaining time. Otherwise,
// attempt must limit its own duration. The error wraps the errors of all attempts.
func (e *Endpoints) Try(ctx context.Context, attempt func(ctx context.Context, at *url.URL) error) error {
	if len(e.urls) == 1 {
		return attempt(ctx, e.URL())
	}
	var failed addressesError
	first := e.current.Load()
	for n := range e.urls {
		i := (first + int64(n)) % int64(len(e.urls))
		err := e.tryOne(ctx, e.urls[i], len(e.urls)-n, attempt)
		if err == nil {
			if n > 0 && e.current.CompareAndSwap(first, i) {
				e.base.Log.Warn("switched to another broker address", "address", e.urls[i].Host, "error", &failed)
			}
			return nil
		}
		failed.addresses, failed.errs = append(failed.addresses, e.urls[i].Host), append(failed.errs, err)
		if ctx.Err() != nil {
			break
		}
	}
	return &failed
}

// tryOne makes the first of the given number of remaining attempts.
func (e *Endpoints) tryOne(ctx context.Context, at *url.URL, remaining int, attempt func(context.Context, *url.URL) error) error {
	if deadline, ok := ctx.Deadline(); ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, time.Until(deadline)/time.Duration(remaining))
		defer cancel()
	}
	if err := e.verifyBeforeUse(ctx, at); err != nil {
		return err
	}
	return attempt(ctx, e.withUser(at))
}

// addressesError holds the error of each address that was tried.
type addressesError struct {
	addresses []string
	errs      []error
}

func (e *addressesError) Error() string {
	texts := make([]string, len(e.errs))
	for i, err := range e.errs {
		texts[i] = e.addresses[i] + ": " + DescribeDialError(err)
	}
	return strings.Join(texts, "; ")
}

func (e *addressesError) Unwrap() []error { return e.errs }

// Verifier checks that the addresses of a URL lead to one broker. After a failover to a different
// broker, the queues would appear empty.
type Verifier struct {
	// New creates a driver of the same kind.
	New func(c driver.Config) (driver.Driver, error)
	// Same reports whether other, an open driver for a single address, reaches the same broker.
	Same func(ctx context.Context, other driver.Driver) (bool, error)
	// Requirement states what the addresses must have in common, for the error message.
	Requirement string
	// BeforeUse also checks an address at each failover to it. Same must then work without a
	// connection to the previous address.
	BeforeUse bool
}

// verifyTimeout limits the time for which an unresponsive address delays Verify.
const verifyTimeout = 2 * time.Second

// Verify compares the addresses that follow the current one with it, and returns CONFLICT if one
// leads to a different broker. A driver calls it at the end of Open, when the earlier addresses
// have just failed. Verify skips an address that it cannot check within two seconds, or within half
// of the time that ctx leaves.
func (e *Endpoints) Verify(ctx context.Context, v Verifier) error {
	index := e.current.Load()
	current, others := e.urls[index], e.urls[index+1:]
	if v.BeforeUse {
		e.verified.Store(current)
		e.verifier.Store(&v)
	}
	timeout := verifyTimeout
	if deadline, ok := ctx.Deadline(); ok {
		timeout = min(timeout, time.Until(deadline)/2)
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	errs := make([]error, len(others))
	var checks sync.WaitGroup
	for i, at := range others {
		checks.Go(func() { errs[i] = e.compare(ctx, at, &v) })
	}
	checks.Wait()
	for i, err := range errs {
		if errors.Is(err, errDifferentBroker) {
			return e.base.Errorf(protocol.CodeConflict, "lists the addresses %s and %s, which are not interchangeable; %s", current.Host, others[i].Host, v.Requirement)
		}
		if err != nil {
			e.base.Log.Warn("failed to check a broker address", "address", others[i].Host, "error", err)
		}
	}
	return nil
}

var errDifferentBroker = errors.New("it is not interchangeable with the previous address")

// verifyBeforeUse checks an address unless it was the last one to pass the check.
func (e *Endpoints) verifyBeforeUse(ctx context.Context, at *url.URL) error {
	v := e.verifier.Load()
	if v == nil || e.verified.Load() == at {
		return nil
	}
	unlock, err := e.verifying.LockContext(ctx, at.Host)
	if err != nil {
		return err
	}
	defer unlock()
	if e.verified.Load() == at { // a concurrent connection has checked it
		return nil
	}
	if err := e.compare(ctx, at, v); err != nil {
		return err
	}
	e.verified.Store(at)
	return nil
}

// compare opens a driver for one address. It returns errDifferentBroker if v rejects that driver.
func (e *Endpoints) compare(ctx context.Context, at *url.URL, v *Verifier) error {
	options := map[string]any{}
	if err := e.config.Decode(&options); err != nil {
		return err
	}
	options[e.spec.Key] = e.withUser(at).String()
	encoded, err := json.Marshal(options)
	if err != nil {
		return err
	}
	other, err := v.New(driver.Config{ID: e.config.ID, Name: e.config.Name, Options: encoded})
	if err != nil {
		return err
	}
	defer other.Close(ctx) //nolint:errcheck // the driver was used only for the comparison
	if err := other.Open(ctx); err != nil {
		return errors.New(protocol.AsError(err).Message) // without the code, which is not that of the caller's error
	}
	same, err := v.Same(ctx, other)
	if err == nil && !same {
		return fmt.Errorf("%w; %s", errDifferentBroker, v.Requirement)
	}
	return err
}
