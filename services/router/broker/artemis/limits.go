//go:build !no_artemis

package artemis

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// The policies for a full address that the driver must act on. Artemis does not apply BLOCK to STOMP.
const (
	policyFail  = "FAIL"
	policyDrop  = "DROP"
	policyBlock = "BLOCK"
)

// addressLimit describes how an address refuses or drops messages when it is full. The zero value
// means that it does neither.
type addressLimit struct {
	policy  string // policyFail or policyDrop
	setting string // the name of the setting that selects the policy
	limits  string // the limits that trigger the policy, with their values
}

// limit returns the limit in an address's settings.
func (s settings) limit() addressLimit {
	switch policy, _ := s["addressFullMessagePolicy"].(string); policy {
	case policyFail, policyDrop:
		limits := s.limitsSet("maxSizeMessages", "max-size-messages", "maxSizeBytes", "max-size-bytes")
		return addressLimit{policy, "address-full-policy", strings.Join(append(limits, "the broker's global-max-size"), " or ")}
	case policyBlock:
		return addressLimit{}
	}
	policy, _ := s["pageFullMessagePolicy"].(string)
	limits := s.limitsSet("pageLimitMessages", "page-limit-messages", "pageLimitBytes", "page-limit-bytes")
	if policy == "" || len(limits) == 0 {
		return addressLimit{}
	}
	return addressLimit{policy, "page-full-policy", strings.Join(limits, " or ")}
}

// limitsSet formats the limits that are set. names alternates between a limit's key and its name in
// broker.xml.
func (s settings) limitsSet(names ...string) (all []string) {
	for i := 0; i+1 < len(names); i += 2 {
		if n := s.number(names[i], -1); n >= 0 {
			all = append(all, fmt.Sprintf("%s %d", names[i+1], n))
		}
	}
	return all
}

// addressLimits holds the last known limit of each address that has one.
type addressLimits struct{ driverutil.Map[addressLimit] }

func (a *addressLimits) set(address string, l addressLimit) {
	if l.policy == "" {
		a.Delete(address)
	} else {
		a.Store(address, l)
	}
}

// addressesOf returns the addresses that store w. For a topic, these are its subscribers' queues.
func addressesOf(w *driver.Outgoing) []string {
	if address := addressOf(w); address != "" {
		return []string{address}
	}
	all := make([]string, 0, len(w.To))
	for _, q := range w.To {
		if at, ok := q.(*queueHandle); ok {
			all = append(all, at.address)
		}
	}
	return all
}

// checkLimits reports whether one of the addresses refuses messages when it is full. It returns
// driver.ErrFull if one drops them instead, because a receipt would then not mean that a message is stored.
func (b *Broker) checkLimits(addresses ...string) (mayRefuse bool, err error) {
	for _, address := range addresses {
		l := b.limits.Get(address)
		if l.policy == policyDrop {
			return false, b.FullError("would confirm and drop messages once address %s is full, so nothing is written to it; set its %s to FAIL instead of DROP, and retry", address, l.setting)
		}
		mayRefuse = mayRefuse || l.policy == policyFail
	}
	return mayRefuse, nil
}

// explainRejection returns driver.ErrFull if one of the addresses that have rejected a message is full. The
// broker's error frame is the same for a full address and for other reasons, such as a missing permission.
func (b *Broker) explainRejection(ctx context.Context, cause error, addresses ...string) error {
	requests := make([]request, 0, 2*len(addresses))
	for _, address := range addresses {
		requests = append(requests, settingsOf(address), request{resource: "address." + address, attribute: "paging"})
	}
	replies, err := b.management.call(ctx, requests...) // on a full disk, this also makes the driver unavailable
	if isDiskFull(cause) {
		return b.diskFullError()
	}
	if errors.Is(err, driver.ErrFull) {
		return err
	}
	isFull := make([]bool, len(addresses))
	for i := 0; err == nil && i < len(addresses); i++ {
		b.updateSettings(addresses[i], replies[2*i])
		isFull[i] = string(replies[2*i+1].value) == "true"
	}
	return b.describeRejection(cause, addresses, isFull)
}

// describeRejection returns the error for a rejected message, given which of its addresses are full now.
func (b *Broker) describeRejection(cause error, addresses []string, isFull []bool) error {
	var full error
	var hint string
	for i, address := range addresses {
		switch l := b.limits.Get(address); {
		case l.policy != policyFail:
		case isFull[i]:
			full = b.FullError("refuses writes to address %s, which has reached %s (%s is FAIL); drain or purge it, or raise the limit, and retry", address, l.limits, l.setting)
		default: // a consumer may have made space since the rejection
			hint = "address " + address + " may have been full, or the user may lack its send permission"
		}
	}
	switch {
	case full == nil && hint == "":
		return cause
	case len(addresses) > 1: // each divert stores its message separately
		return driverutil.PartlyStored(cmp.Or(full, errors.New(hint)))
	default:
		return cmp.Or(full, fmt.Errorf("%w (%s)", cause, hint))
	}
}

// isDiskFull reports whether err contains the error with which the broker refuses every SEND frame,
// including management requests, while its disk is full.
func isDiskFull(err error) bool { return err != nil && strings.Contains(err.Error(), "AMQ229119") }

const diskFullCause = "its disk has reached max-disk-usage or min-disk-free"

func (b *Broker) diskFullError() error {
	if b.jolokia != nil {
		return b.FullError("is blocking publishes (%s); run workers, purge queues or free disk space on the broker, and retry", diskFullCause)
	}
	return b.FullError("is blocking publishes and management requests (%s); run workers or free disk space on the broker, and retry, or set admin_url to manage queues while the disk is full", diskFullCause)
}
