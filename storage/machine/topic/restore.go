package topic

import (
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/edit"
	"missingos/storage/machine/internal/codec"
	"missingos/storage/machine/internal/rowkinds"
)

// Restore prepares the state of a backup for a new cluster. Messages that readers held can be delivered again at once,
// and those deliveries do not count towards a dead letter. Later leases have numbers above floor, so an
// acknowledgement that was meant for the old cluster matches none of them.
func Restore(e *edit.Editor, floor uint64) {
	rowkinds.Topic.Clear(e)
	e.Each(under(key(rowFlights)), func(tx storage.Tx, k, page []byte) {
		var row []byte
		for f := range eachFlight(page) {
			if f.Phase.Held() {
				f.Phase, f.HoldMs, f.Deliveries = Waiting, 0, f.Deliveries-min(f.Deliveries, 1)
			}
			row = f.Append(row)
		}
		tx.Set(k, row)
	})
	e.Each(under(key(rowGroup)), func(tx storage.Tx, k, value []byte) {
		g := &command.TopicGroup{}
		codec.Decode(value, g)
		if g.Settings.GetExpiresMs() > NothingCommitted { // the backup may be older than dc.KafkaGroupRetention
			g.Settings.ExpiresMs = nil
		}
		g.Progress.LastLease = max(g.Progress.LastLease, floor)
		g.Progress.LastLapsed = g.Progress.LastLease
		tx.Set(k, codec.Encode(g))
	})
}
