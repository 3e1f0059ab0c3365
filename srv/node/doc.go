// Package node wires one node of the cluster, a full member or a worker. It opens its parts in order (identity,
// transport, trees, replicas, admin socket, mount) and closes them in reverse. It alone introduces consensus and
// storage to each other. It runs the trees below /dc through the contract of package tree.
//
// Concepts defined here:
//   - [Init] and [Join] make a directory a node's; [Run] is that node's life. One daemon holds a directory at a time.
//   - A replica joins a consensus.Group and a storage.Shard into what services see (replica.Replica). While it leads,
//     its kind's Lead runs.
//   - The directory is what this node knows of the cluster: nodes, groups and who should hold them. It is a cache of
//     meta's map, kept fresh by a stream from any replica of meta, and kept on disk for the next start.
//   - The node opens the replicas that the map says it should hold. A group's leader changes its membership towards
//     the map, one step at a time. A replica that the map does not want here is destroyed only when meta's leader has
//     seen that the group works without it.
//
// Locks: replicas.change is held while a replica is opened, closed or destroyed, and is taken before replicas.mu.
// replicas.mu, directory.mu and conns.mu are leaves; none is held across an RPC, a proposal or an open.
//
// It decides nothing about the cluster (srv/meta does). It serves only what concerns the node itself, such as joining,
// certificates, its clock, upgrades and the admin socket, and leaves all other requests to the trees.
package node
