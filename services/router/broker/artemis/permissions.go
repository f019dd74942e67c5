//go:build !no_artemis

package artemis

import (
	"context"
	"regexp"
	"slices"
	"strings"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// The codes of the broker's errors. Those for a refused frame do not state the reason.
const (
	codeDenied           = "AMQ229032"
	codeNoDestination    = "AMQ339001"
	codeSendRefused      = "AMQ339011"
	codeSubscribeRefused = "AMQ339016"
)

func hasCode(err error, code string) bool { return err != nil && strings.Contains(err.Error(), code) }

// forbidden returns the error for missing permissions, each in the form "send on ADDRESS".
func (b *Broker) forbidden(permissions ...string) error {
	return b.Errorf(protocol.CodeForbidden, "denies the user a permission: grant %s in the security-settings of broker.xml", strings.Join(permissions, " and "))
}

// deniedOperation matches the broker's error for a management operation that management-message-rbac denies.
var deniedOperation = regexp.MustCompile(codeDenied + `.*permission='(\w+)' on address (\S+)`)

// missingPermission returns the permission whose absence made a request fail, or "". The resource must exist, because
// the broker reports a denied attribute like one of a missing resource.
func missingPermission(r request, reply response) string {
	if !isManagementError(reply.err) {
		return ""
	}
	if m := deniedOperation.FindStringSubmatch(reply.err.Error()); m != nil {
		return strings.ToLower(m[1]) + " on " + m[2]
	}
	if r.attribute == "" {
		return ""
	}
	verb := "get"
	if slices.Contains([]string{"persistenceEnabled", "journalSyncNonTransactional", exclusiveAttribute, "paging"}, r.attribute) {
		verb = "is"
	}
	return "view on mops." + r.resource + "." + verb + strings.ToUpper(r.attribute[:1]) + r.attribute[1:]
}

// temporaryName matches the name of a temporary queue in a permission.
var temporaryName = regexp.MustCompile(regexp.QuoteMeta(temporaryPrefix) + `\S+`)

// checkReplies returns FORBIDDEN if requests were denied, and names their permissions. It ignores other failures.
func (b *Broker) checkReplies(all []request, replies []response) error {
	var missing []string
	for i, reply := range replies {
		if p := temporaryName.ReplaceAllString(missingPermission(all[i], reply), "#"); p != "" && !slices.Contains(missing, p) {
			missing = append(missing, p)
		}
	}
	if len(missing) == 0 {
		return nil
	}
	return b.forbidden(missing...)
}

// checkPermissions makes each kind of management request on the reply queue, without changing it. A denial would
// otherwise appear much later, and that of an attribute would make queues look empty.
func (b *Broker) checkPermissions(ctx context.Context, conn *connection) error {
	name := b.management.replyQueue
	divert := name + ".divert"
	update := properties{nameAttribute: name, exclusiveAttribute: false}
	create := properties{nameAttribute: divert, "routing-name": divert, addressAttribute: name, "forwarding-address": name, "filter-string": matchNothing}
	destroy := request{resource: onBroker, operation: "destroyDivert", arguments: []any{divert}}
	attributes := []string{
		addressAttribute, exclusiveAttribute, messageCount, scheduledCount, deliveringCount, consumerCount,
		"messagesAdded", "messagesAcknowledged", "messagesExpired", "messagesKilled",
	}
	first := slices.Grow([]request{
		destroy, destroyQueue(divert), settingsOf(name), bindingsOf(name), flushRequest(name), barrierRequest(name),
		{resource: "address." + name, attribute: "paging"},
		{resource: onBroker, operation: "updateQueue", arguments: []any{update}},
		{resource: onBroker, operation: "createAddress", arguments: []any{name, anycast}},
	}, len(attributes))
	for _, attribute := range attributes {
		first = append(first, request{resource: onQueue(name), attribute: attribute})
	}
	// The divert is created only if it can be destroyed, because it would outlive a broker restart.
	second := []request{{resource: onBroker, operation: "createDivert", arguments: []any{create}}, {resource: onDivert(divert), attribute: addressAttribute}, destroy}
	for _, all := range [][]request{first, second} {
		replies, err := b.management.callOn(ctx, conn, all...)
		if err == nil {
			err = b.checkReplies(all, replies)
		}
		if err != nil {
			return err
		}
	}
	return nil
}
