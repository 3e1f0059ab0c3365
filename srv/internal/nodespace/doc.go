// Package nodespace knows what takes the space of a node's drive: the caches, which give it back, and the directories
// that an alert names (docs/design/space.md#caches). srv/node decides when the node is full.
package nodespace
