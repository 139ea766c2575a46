from typing import final

from dynomite_mp.protocol.split_request import SplitRequest

@final
class Retrievals(SplitRequest): ...
