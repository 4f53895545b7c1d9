package pool

import "testing"

func TestStatedRanksMustHaveObjects(t *testing.T) {
	for name, c := range map[string]struct {
		stated   Ranks
		parts    int
		patterns string
		loadable bool
	}{
		"all tensor ranks":        {Ranks{2, 1}, 0, "m_#_0_k m_#_0_v m_#_1_k m_#_1_v", true},
		"no last tensor rank":     {Ranks{2, 1}, 0, "m_#_0_k m_#_0_v", false},
		"no last values":          {Ranks{2, 1}, 0, "m_#_0_k m_#_0_v m_#_1_k", false},
		"split heads":             {Ranks{1, 1}, 0, "m_#_0_k m_#_0_v m_#_1_k m_#_1_v", true},
		"all stages":              {Ranks{1, 2}, 0, "m_#_0_0_k m_#_0_0_v m_#_0_1_k m_#_0_1_v", true},
		"no last stage":           {Ranks{2, 2}, 0, "m_#_0_0_k m_#_0_0_v m_#_1_0_k m_#_1_0_v", false},
		"MLA":                     {Ranks{8, 1}, 0, "m_#__k", true},
		"MLA with a draft":        {Ranks{8, 1}, 0, "m_#__k m_#_0_draft_k m_#_0_draft_v", true},
		"MLA, all stages":         {Ranks{8, 2}, 0, "m_#_0_k m_#_1_k", true},
		"MLA, no last stage":      {Ranks{8, 3}, 0, "m_#_0_k m_#_1_k", false},
		"only Mamba state":        {Ranks{1, 1}, 0, "m_#_0_temporal m_#_0_conv_0", false},
		"unified keys":            {Ranks{8, 1}, 0, "m_#_ukv1-0123456789abcdef_L0-32_H0 m_#_ukv1-0123456789abcdef_L0-32_H1", true},
		"keys with a topology":    {Ranks{8, 1}, 0, "m_tp8_dcp2_page64_pp1_cp1_#_dcp0_cp0_k m_tp8_dcp2_page64_pp1_cp1_#_dcp1_cp0_k", true},
		"vLLM's keys":             {Ranks{2, 1}, 0, "m@tp_rank:0@pcp0@dcp0@layers:0-32@group:0@#", true},
		"fewer parts, registered": {Ranks{2, 1}, 2, "m_#_0_k m_#_0_v", true},
	} {
		inv := newInventory(Fleet{Parts: c.parts})
		inv.SetRanks(c.stated)
		hash := store(t, inv, keys(c.patterns)...)
		if got := inv.Tiers(hash) != 0; got != c.loadable {
			t.Errorf("%s: loadable is %v", name, got)
		}
	}
}
