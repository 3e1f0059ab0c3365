package kafka

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"missingos/srv/dc"
)

// An api is a kind of request. All its versions from 0 on are advertised, because librdkafka infers features from the
// old ones.
type api struct {
	newest int16
	handle func(*conn, context.Context, kmsg.Request) kmsg.Response
	open   bool          // it needs no login, and its context has no principal
	waits  time.Duration // how much longer than other requests it may take
}

func handler[R kmsg.Request](
	h func(*conn, context.Context, R) kmsg.Response,
) func(*conn, context.Context, kmsg.Request) kmsg.Response {
	return func(c *conn, ctx context.Context, r kmsg.Request) kmsg.Response { return h(c, ctx, r.(R)) }
}

func apis() map[kmsg.Key]api {
	return map[kmsg.Key]api{
		kmsg.ApiVersions:      {newest: 3, handle: handler((*conn).apiVersions), open: true},
		kmsg.SASLHandshake:    {newest: 1, handle: handler((*conn).saslHandshake), open: true},
		kmsg.SASLAuthenticate: {newest: 2, handle: handler((*conn).saslAuthenticate), open: true},

		// Topics.
		kmsg.Metadata:         {newest: 10, handle: handler((*conn).metadata)},
		kmsg.CreateTopics:     {newest: 7, handle: handler((*conn).createTopics)},
		kmsg.CreatePartitions: {newest: 2, handle: handler((*conn).createPartitions)},
		kmsg.DeleteTopics:     {newest: 6, handle: handler((*conn).deleteTopics)},
		kmsg.DescribeConfigs:  {newest: 2, handle: handler((*conn).describeConfigs)},
		kmsg.AlterConfigs:     {newest: 2, handle: handler((*conn).alterConfigs)},

		kmsg.IncrementalAlterConfigs: {newest: 1, handle: handler((*conn).incrementalAlterConfigs)},

		// Messages. Produce must stay below version 9: see countPartitions.
		kmsg.Produce:        {newest: 8, handle: handler((*conn).produce), waits: produceWait},
		kmsg.InitProducerID: {newest: 4, handle: handler((*conn).initProducerID)},
		kmsg.Fetch:          {newest: fetchByID, handle: handler((*conn).fetch), waits: dc.MaxKafkaFetchWait},
		kmsg.ListOffsets:    {newest: 5, handle: handler((*conn).listOffsets)},
		kmsg.DeleteRecords:  {newest: 2, handle: handler((*conn).deleteRecords)},

		// Consumer groups.
		kmsg.FindCoordinator: {newest: 4, handle: handler((*conn).findCoordinator)},
		kmsg.JoinGroup:       {newest: 6, handle: handler((*conn).joinGroup), waits: dc.MaxKafkaRebalanceTimeout},
		kmsg.SyncGroup:       {newest: 4, handle: handler((*conn).syncGroup), waits: dc.MaxKafkaRebalanceTimeout},
		kmsg.Heartbeat:       {newest: 4, handle: handler((*conn).heartbeat)},
		kmsg.LeaveGroup:      {newest: 4, handle: handler((*conn).leaveGroup)},
		kmsg.OffsetCommit:    {newest: 8, handle: handler((*conn).offsetCommit)},
		kmsg.OffsetFetch:     {newest: 8, handle: handler((*conn).offsetFetch)},
		kmsg.ListGroups:      {newest: 4, handle: handler((*conn).listGroups)},
		kmsg.DescribeGroups:  {newest: 5, handle: handler((*conn).describeGroups)},
		kmsg.DeleteGroups:    {newest: 2, handle: handler((*conn).deleteGroups)},
		kmsg.OffsetDelete:    {newest: 0, handle: handler((*conn).offsetDelete)},
	}
}

// newestIn014 is advertised until an upgrade is finalized, because some clients ask only one broker.
var newestIn014 = map[kmsg.Key]int16{
	kmsg.Fetch: 11, kmsg.CreateTopics: 5, kmsg.DeleteTopics: 4, kmsg.FindCoordinator: 3, kmsg.OffsetFetch: 7,
}

func (c *conn) apiVersions(_ context.Context, r *kmsg.ApiVersionsRequest) kmsg.Response {
	c.otherSoftware = r.ClientSoftwareName != "sarama"
	return c.supported()
}

func (c *conn) supported() *kmsg.ApiVersionsResponse {
	response := kmsg.NewPtrApiVersionsResponse()
	for _, key := range slices.Sorted(maps.Keys(c.apis)) {
		newest := c.apis[key].newest
		if old, ok := newestIn014[key]; ok && !c.hasTopicIDs() {
			newest = old
		}
		response.ApiKeys = append(response.ApiKeys,
			kmsg.ApiVersionsResponseApiKey{ApiKey: key.Int16(), MaxVersion: newest})
	}
	return response
}

// refuseAPIVersions answers a newer ApiVersions in version 0, so that the client can ask again (KIP-511).
func (c *conn) refuseAPIVersions() kmsg.Response {
	response := c.supported()
	response.ErrorCode = kerr.UnsupportedVersion.Code
	return response
}
