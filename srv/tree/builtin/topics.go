package builtin

import (
	"context"
	"slices"

	"missingos/fs/synth"
	"missingos/fs/topicfs"
	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/replica"
	"missingos/srv/topic"
	"missingos/srv/tree"
)

var (
	topicSegments = tree.Feature{Name: "topics in segment files", Since: dc.Version{0, 5, 0}}
	topicRuns     = tree.Feature{Name: "runs of acknowledgements of messages", Since: dc.Version{0, 10, 0}}
)

// topicsTree is /dc/topics.
func (b *set) topicsTree() tree.Tree {
	return tree.Tree{Name: "topics", Open: func(env *tree.Env) (tree.Parts, error) {
		b.topics = client.NewTopics(env.Client, env.Meta)
		service := topic.New(topic.Config{
			Descriptors: env.Meta, Post: b.topics, Local: env.ReplicasOf(dc.KindTopic).Local, Log: env.Log,
			Format012: env.Format012, Format013: env.Format013, Allowed: env.Gate(topicSegments),
			Auth: env.Auth, Describe: env.Meta.Describe,
			IsTopicGroup: func(id dc.GroupID) bool {
				return slices.ContainsFunc(env.Map().GetGroups(), func(g *dcpb.MetaMapGroup) bool {
					return dc.GroupID(g.Id) == id && g.Kind == dc.KindTopic
				})
			},
		})
		b.topics.Nearby, b.topics.Leaders, b.topics.Runs = service, service, env.Gate(topicRuns)
		return tree.Parts{
			Dirs: map[string]synth.Dir{"topics": topicfs.New(b.topics)}, Kinds: []replica.Kind{service.Kind()},
			Guard: service.Guard(), Run: []tree.Loop{b.topics.Resume(env.Inherited)},
			Close: func(ctx context.Context) error { return b.topics.Suspend(ctx, env.Handover()) },
		}, nil
	}}
}
