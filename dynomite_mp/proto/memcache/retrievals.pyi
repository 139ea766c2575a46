from typing import final

from dynomite_mp.proto.split_request import SplitRequest

@final
class Retrievals(SplitRequest): ...
