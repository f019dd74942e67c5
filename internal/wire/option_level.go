package wire

import (
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// optionFeature is a feature that some queue options need, because an older instance would drop or misread them.
type optionFeature struct {
	feature  format.Feature
	isUsedBy func(o *protocol.QueueOptions) bool
}

// optionFeatures has a row for each queue option, or combination of options, that was added after format.Oldest.
var optionFeatures = []optionFeature{
	{format.GroupLimits, func(o *protocol.QueueOptions) bool {
		return o.GroupConcurrency > 0 || o.Type != protocol.TypeFIFO && o.GroupRateLimit.IsLimited()
	}},
	{format.RateBursts, func(o *protocol.QueueOptions) bool { return o.RateLimit.Burst() > 1 || o.GroupRateLimit.Burst() > 1 }},
	{format.Results, func(o *protocol.QueueOptions) bool { return o.ResultTTLMs+o.ResultMaxBytes != 0 }},
	{format.Applications, func(o *protocol.QueueOptions) bool { return o.IncompatibleGraceMs != 0 }},
	{format.Joins, func(o *protocol.QueueOptions) bool { return o.OnceField != "" }},
	{format.FlowControl, func(o *protocol.QueueOptions) bool { return o.RouteRateLimit != "" || o.Backpressure.IsSet }},
}

// RequireOptions returns UNSUPPORTED if o needs a higher format level than the mesh has. Every request that stores
// queue options calls it first: registrations, definitions, configuration edits and webhooks.
func RequireOptions(g *format.Gate, o protocol.QueueOptions) error {
	for _, f := range optionFeatures {
		if !f.isUsedBy(&o) {
			continue
		}
		if err := g.Require(f.feature); err != nil {
			return err
		}
	}
	return nil
}
