package builtin

import (
	"context"

	"missingos/srv/internal/kafka"
	"missingos/srv/tree"
)

// kafkaTree is the listener for Kafka's protocol. It has no directory, and uses the topics tree.
func (b *set) kafkaTree() tree.Tree {
	return tree.Tree{Name: "kafka", Open: func(env *tree.Env) (tree.Parts, error) {
		front := b.frontend("kafka", env)
		server := kafka.New(kafka.Config{
			Node: env.Node, Cluster: env.Cluster, Log: env.Log, Client: env.Client, Topics: b.topics,
			Authorize: env.Authorize, Now: env.Now, Formats: env.Gates(), Describe: env.Meta.Describe,
			Login: func(ctx context.Context, user, password string) (kafka.Caller, error) {
				return principalOf(front.Password(ctx, user, password))
			},
			Anonymous: func(ctx context.Context) (kafka.Caller, error) { return principalOf(front.Anonymous(ctx)) },
			Brokers: func(ctx context.Context) (brokers []kafka.Broker, _ error) {
				endpoints, err := front.Endpoints(ctx)
				for _, e := range endpoints {
					brokers = append(brokers, kafka.Broker(e))
				}
				return brokers, err
			},
		})
		return tree.Parts{Run: []tree.Loop{func(ctx context.Context) { front.Run(ctx, server.Serve) }}}, nil
	}}
}
