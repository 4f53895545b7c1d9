package send

import (
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/adapt"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/cpucache"
)

func adaptOwner(o Owner) completeOwner { return adapt.Or[completeOwner](o, olderOwner{o}) }

type olderOwner struct{ Owner }

func (olderOwner) AddFootprint(*cpucache.Footprint, indexer.Header) {}

func adaptLinks(l Links) completeLinks { return adapt.Or[completeLinks](l, olderLinks{l}) }

type olderLinks struct{ Links }

func (olderLinks) CoalescePeriod() time.Duration { return 0 }
func (l olderLinks) FlushCoalesced()             { l.Flush() }
