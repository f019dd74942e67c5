package relay

import (
	"context"

	"github.com/waybill-mq/waybill/pkg/client"
)

// publishChain publishes the first rows in one pipeline that the mesh ends at its first failure, so that no row waits for the
// receipt of the previous one in its group. The outcome lists a prefix of rows as published, and no refusal. Only a publish without
// a chain shows whether the mesh has refused the row or the chain.
func (r *Relay) publishChain(ctx context.Context, destination string, rows []row) outcome {
	result := outcome{refused: map[int64]error{}}
	if !sharesGroup(rows) {
		return result
	}
	messages := make([]client.Message, 0, len(rows))
	for i := range rows {
		m, err := rows[i].message(destination)
		if err != nil {
			break
		}
		messages = append(messages, m)
	}
	succeeded, err := r.mesh.PublishChain(ctx, messages)
	for i := range succeeded {
		result.published = append(result.published, rows[i].id)
	}
	if !isRefusal(err) {
		result.failure = err
	}
	return result
}

// sharesGroup reports whether two rows have the same group.
func sharesGroup(rows []row) bool {
	seen := map[string]bool{}
	for i := range rows {
		if seen[rows[i].group] {
			return true
		}
		seen[rows[i].group] = rows[i].group != ""
	}
	return false
}
