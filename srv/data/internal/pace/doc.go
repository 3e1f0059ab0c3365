// Package pace decides how fast a node may repair and balance blocks: by the number of its disks, by how busy the
// kernel finds them, and by the speed of its network link. The node reports that rate, and the leaders of the data
// groups keep to it.
package pace
