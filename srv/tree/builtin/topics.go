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

// topicsTree is /dc/topics.
func (b *set) topicsTree() tree.Tree {
	return tree.Tree{Name: "topics", Open: func(env *tree.Env) (tree.Parts, error) {
		b.topics = client.NewTopics(env.Client, env.Meta)
		service := topic.New(topic.Config{
			Descriptors: env.Meta, Post: b.topics, Local: env.ReplicasOf(dc.KindTopic).Local, Log: env.Log,
			Formats: env.Gates(),
			Auth:    env.Auth, Describe: env.Meta.Describe,
			IsTopicGroup: func(id dc.GroupID) bool {
				return slices.ContainsFunc(env.Map().GetGroups(), func(g *dcpb.MetaMapGroup) bool {
					return dc.GroupID(g.Id) == id && g.Kind == dc.KindTopic
				})
			},
		})
		b.topics.Nearby, b.topics.Leaders = service, service
		return tree.Parts{
			Dirs: map[string]synth.Dir{"topics": topicfs.New(b.topics)}, Kinds: []replica.Kind{service.Kind()},
			Guard: service.Guard(), Run: []tree.Loop{b.topics.Resume(env.Inherited)},
			Close: func(ctx context.Context) error { return b.topics.Suspend(ctx, env.Handover()) },
		}, nil
	}}
}
