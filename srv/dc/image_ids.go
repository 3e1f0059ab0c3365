package dc

// On each node, the users in the images of one owner have a range of the host's uids and gids
// (docs/design/containment.md#the-users-of-an-image).
const (
	FirstImageID   = 2_001_000_000 // of the first range; the last one ends below 2^31
	ImageIDs       = 1 << 16       // in one range
	MaxImageOwners = 2048          // ranges on one node
	// LastImageID stands for every id of an image that is too large for a range.
	LastImageID = ImageIDs - 1
)

// IsImageID tells whether an id of the host is in one of the ranges.
func IsImageID(id uint32) bool { return id-FirstImageID < MaxImageOwners*ImageIDs }

// InImageRange tells whether first begins a range, and id is in it.
func InImageRange(first, id uint32) bool { return IsImageID(first) && id-first < ImageIDs }

// ImageHostID translates an id of an image to the host's, in the range that begins at first.
func ImageHostID(first, id uint32) uint32 { return first + min(id, LastImageID) }
