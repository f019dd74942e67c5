//go:build no_artemis

package artemis

import (
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
)

// New returns an UNSUPPORTED error, because this binary was built without the adapter.
func New(Options) (broker.Remote, error) {
	return nil, protocol.Errorf(protocol.CodeUnsupported, "this binary was built without the feature artemis (-tags no_artemis); use a build that includes it, or another adapter")
}
