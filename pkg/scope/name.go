package scope

import (
	"fmt"
	"strings"
	"unicode/utf8"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Maximum name lengths in bytes.
const (
	MaxToken = 64  // execution ids, namespaces, worker ids and user ids
	MaxName  = 200 // routes, topics, queue names, observer ids and function ids
)

// grammar defines the valid form of one kind of name. Every name consists of tokens of letters,
// digits, _ and -.
type grammar struct {
	label            string // kind of name, for error messages
	max              int    // maximum length in bytes
	dots             bool   // allows several tokens separated by dots
	colons           bool   // allows : in a token
	doubleColons     bool   // allows ::
	reservedSuffixes bool   // allows the suffixes of dead-letter and retry queues
}

var (
	executionGrammar    = grammar{label: "execution id", max: MaxToken, reservedSuffixes: true}
	tokenGrammar        = grammar{label: "id", max: MaxToken, reservedSuffixes: true}
	namespaceGrammar    = grammar{label: "namespace", max: MaxToken, reservedSuffixes: true}
	applicationGrammar  = grammar{label: "application name", max: MaxToken, reservedSuffixes: true}
	routeGrammar        = grammar{label: "route", max: MaxName, dots: true}
	queueGrammar        = grammar{label: "queue name", max: MaxName, dots: true}
	topicGrammar        = grammar{label: "topic", max: MaxName, dots: true, colons: true}
	observerGrammar     = grammar{label: "observer id", max: MaxName, dots: true, colons: true}
	groupGrammar        = grammar{label: "group", max: MaxName, dots: true, colons: true}
	subscriptionGrammar = grammar{label: "subscription name", max: MaxName, dots: true, colons: true, reservedSuffixes: true}
	functionGrammar     = grammar{label: "function id", max: MaxName, dots: true, colons: true, doubleColons: true, reservedSuffixes: true}
)

// CheckExecution returns INVALID_NAME unless id matches [A-Za-z0-9_-]{1,64}.
func CheckExecution(id string) error { return executionGrammar.check(id) }

// CheckToken validates a single subject token, such as a worker or user id. It returns INVALID_NAME
// unless token matches [A-Za-z0-9_-]{1,64}.
func CheckToken(token string) error { return tokenGrammar.check(token) }

// CheckNamespace returns INVALID_NAME unless namespace matches [A-Za-z0-9_-]{1,64}.
func CheckNamespace(namespace string) error { return namespaceGrammar.check(namespace) }

// CheckApplication returns INVALID_NAME unless name matches [A-Za-z0-9_-]{1,64} and is not "default". An application
// owns the namespace with its name, and the default namespace is shared.
func CheckApplication(name string) error {
	if name == protocol.DefaultNamespace {
		return applicationGrammar.invalid(name, "is reserved for the default namespace: choose another name")
	}
	return applicationGrammar.check(name)
}

// CheckRoute returns INVALID_NAME unless route consists of dot-separated tokens of [A-Za-z0-9_-],
// has at most MaxName bytes, and does not end in .dlq, -dlq or .retry.<number>. To accept prefixed
// forms as well, use Route.
func CheckRoute(route string) error { return routeGrammar.check(route) }

// CheckQueue validates the name of a named queue by the rules of CheckRoute.
func CheckQueue(name string) error { return queueGrammar.check(name) }

// CheckTopic validates a topic by the rules of CheckRoute, except that tokens may contain single
// colons. No token may begin with "observer:", which is reserved for the queues of observers
// (durable topic subscribers).
func CheckTopic(topic string) error {
	if err := topicGrammar.check(topic); err != nil {
		return err
	}
	if strings.HasPrefix(topic, observerPrefix) || strings.Contains(topic, "."+observerPrefix) {
		return topicGrammar.invalid(topic, "has a token that begins with observer:, which is reserved for observer queues")
	}
	return nil
}

// CheckObserver validates an observer id by the rules of CheckRoute, except that tokens may contain
// single colons.
func CheckObserver(id string) error { return observerGrammar.check(id) }

// CheckGroup validates a consumer group name by the rules of CheckObserver.
func CheckGroup(group string) error { return groupGrammar.check(group) }

// CheckSubscription validates a subscription name by the rules of CheckObserver, except that any
// suffix is allowed.
func CheckSubscription(name string) error { return subscriptionGrammar.check(name) }

// CheckFunction returns INVALID_NAME unless id consists of dot-separated tokens of [A-Za-z0-9_:-]
// and has at most MaxName bytes.
func CheckFunction(id string) error { return functionGrammar.check(id) }

func (g grammar) check(name string) error {
	if at := g.indexInvalid(name); at >= 0 {
		r, _ := utf8.DecodeRuneInString(name[at:])
		return g.invalid(name, fmt.Sprintf("has %q at byte %d: %s", r, at, g.alphabet()))
	}
	switch {
	case name == "":
		return g.invalid(name, "is empty")
	case len(name) > g.max:
		return g.invalid(name, fmt.Sprintf("is %d bytes long, more than %d", len(name), g.max))
	case name[0] == '.', name[len(name)-1] == '.', strings.Contains(name, ".."):
		return g.invalid(name, "has an empty token: dots must separate non-empty tokens")
	case g.colons && !g.doubleColons && strings.Contains(name, "::"):
		return g.invalid(name, "contains ::, which is allowed only in function ids")
	case !g.reservedSuffixes && hasReservedSuffix(name):
		return g.invalid(name, "ends in .dlq, -dlq or .retry.<number>, which are reserved for dead-letter and retry queues")
	}
	return nil
}

// indexInvalid returns the index of the first disallowed byte in name, or -1.
func (g grammar) indexInvalid(name string) int {
	for i := range len(name) {
		c := name[i]
		switch {
		case 'a' <= c && c <= 'z', 'A' <= c && c <= 'Z', '0' <= c && c <= '9', c == '_', c == '-':
		case c == '.' && g.dots, c == ':' && g.colons:
		default:
			return i
		}
	}
	return -1
}

func (g grammar) alphabet() string {
	switch {
	case g.colons:
		return "use only letters, digits, _, -, : and dots between tokens"
	case g.dots:
		return "use only letters, digits, _, - and dots between tokens"
	default:
		return "use only letters, digits, _ and -"
	}
}

func (g grammar) invalid(name, fault string) error {
	return protocol.Errorf(protocol.CodeInvalidName, "%s %s %s", g.label, quoted(name), fault)
}

// hasReservedSuffix reports whether name ends like a dead-letter or retry queue.
func hasReservedSuffix(name string) bool {
	if strings.HasSuffix(name, dlqDotSuffix) || strings.HasSuffix(name, dlqDashSuffix) {
		return true
	}
	_, digits, found := strings.CutLast(name, retryInfix)
	return found && isNumber(digits)
}

func isNumber(s string) bool {
	return s != "" && strings.Trim(s, "0123456789") == ""
}

// quoted quotes name for an error message, truncating it to 80 bytes.
func quoted(name string) string {
	const limit = 80
	if len(name) <= limit {
		return fmt.Sprintf("%q", name)
	}
	cut := limit
	for cut > 0 && !utf8.RuneStart(name[cut]) {
		cut--
	}
	return fmt.Sprintf("%q…", name[:cut])
}
