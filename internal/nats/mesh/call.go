package mesh

import (
	"context"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nuid"

	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// CallAs sends input to a service endpoint exactly as the user's own connection would, and returns
// the body of the reply. Unlike WithUser, this also makes the user the publisher of any message that
// the endpoint stores. nc must be a service's connection, and the caller must have checked that the
// user may use the subject.
func CallAs(ctx context.Context, nc *nats.Conn, user, subject string, input []byte) ([]byte, error) {
	request := newRequest(ctx, nc, subject, input)
	request.Subject, request.Reply = clientwire.UserSubject(user, subject), clientwire.InboxPrefix+user+"."+nuid.Next()
	replies, err := nc.SubscribeSync(request.Reply)
	if err != nil {
		return nil, requestError(subject, err)
	}
	defer replies.Unsubscribe() //nolint:errcheck // fails only if the connection is closed
	if err := nc.PublishMsg(request); err != nil {
		return nil, requestError(subject, err)
	}
	reply, err := replies.NextMsgWithContext(ctx)
	if err != nil {
		return nil, requestError(subject, err)
	}
	return reply.Data, replyError(reply)
}
