// Package devices reads a node's specs of the Container Device Interface (docs/design/devices.md).
//
// An [Inventory] follows the directories of the specs. A [Catalog] is what they held at one time: the names that the
// node offers, and the GPUs that those names stand for. A catalog chooses GPUs for a task, and resolves names to what a
// sandbox is to get. It does not know who holds which GPU.
//
// Only the daemon links this package, since CDI's library would slow down the start of dc-shim.
package devices
