"""The soak test: random client work, administration and faults at two sites, judged by one model.

| modules | job |
| --- | --- |
| rounds, choices, coverage, shorten | draw, record, replay and shorten steps |
| step, actions, work, faults | what a step does |
| model, judge, settle | what must hold |
| world, sites, api, agents, clients | the daemons and their clients |
| exceptions | what is left out, and why |
"""

import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
sys.path[1:1] = [str(ROOT / it) for it in ["tests/system", "target/python", "protocols/library"]]
