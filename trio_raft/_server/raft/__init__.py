"""``leader``"""
