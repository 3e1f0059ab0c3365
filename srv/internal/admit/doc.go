// Package admit bounds the connections and the memory that the clients of a foreign protocol can take from a node.
package admit
